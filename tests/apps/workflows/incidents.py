"""Workflows that fail, are cancelled or grow large. The first argument of each is the tag of its ledger."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import urllib.request
from collections.abc import Awaitable, Callable
from typing import Any

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger

durable = workflow(trusted=["workflows.effects"])


def bug(tag: str) -> None:
    if not Ledger(tag).is_fixed:
        raise KeyError("typo")


@activity
def do(tag: str, what: str) -> str:
    Ledger(tag).add(what)
    return what


@activity(max_attempts=2, retry_policy={"initial": "0s"})
def call_bank(tag: str) -> str:
    Ledger(tag).add(f"bank {activity.info().run_id}")
    if not Ledger(tag).is_fixed:
        raise ConnectionError("the bank is down")
    return "booked"


@activity
def checked(tag: str, what: str) -> None:
    if not Ledger(tag).is_fixed:
        raise PermanentError("the bank is down")
    Ledger(tag).add(what)


@activity
async def available(tag: str) -> str:
    await asyncio.sleep(0 if Ledger(tag).is_fixed else 3600)
    return "available"


@activity
def ship(country: str) -> str:
    if len(country) != 2:
        raise PermanentError("a country has two letters")
    return "shipped"


@activity
async def find_carrier(country: str) -> str:
    await asyncio.sleep(0 if len(country) == 2 else 3600)
    return f"carrier for {country}"


@activity(timeout="5m")
def hold(tag: str, what: str) -> None:
    Ledger(tag).add(what)
    urllib.request.urlopen(f"{os.environ['SHOP_URL']}/hold", timeout=240).close()


@activity
async def step(number: int) -> int:
    return number + 1


def signalled(name: str = "proceed") -> Callable[[], Awaitable[None]]:
    """Define a signal, and return a function that waits for it."""
    received: list[None] = []

    def receive() -> None:
        received.append(None)

    receive.__name__ = name
    workflow.signal(receive)
    return lambda: workflow.until(lambda: received)


# Failures.


@durable
async def transfer(tag: str, name: str = "") -> str:
    await do(tag, f"debit{name}")
    bug(tag)
    return await do(tag, f"credit{name}")


@durable
async def wrong_argument(tag: str) -> str:
    await do(tag, "charge")
    return await ship("DE" if Ledger(tag).is_fixed else "Germany")


@durable
async def refused_argument(tag: str) -> str:
    await do(tag, "charge")
    country: Any = "DE" if Ledger(tag).is_fixed else [float("nan")]
    return await ship(country)


@durable
async def outage(tag: str, attempts: int = 2) -> str:
    await do(tag, "charge")
    async with asyncio.timeout(3600):
        return await call_bank.with_options(max_attempts=attempts)(tag)


@durable
async def reads_failure_later(tag: str, attempts: int) -> str:
    """Request an activity in the step of a bug, so that it has no run until the repair."""
    proceeded = signalled()
    booking = asyncio.ensure_future(call_bank.with_options(max_attempts=attempts)(tag))
    await asyncio.sleep(0)
    bug(f"{tag}-code")
    await proceeded()
    return await booking


@durable
async def reads_timeout_later(tag: str) -> None:
    proceeded = signalled()
    charge = asyncio.ensure_future(hold.with_options(max_attempts=1, schedule_to_close="3s")(tag, "charge"))
    await proceeded()
    await charge


@durable
async def times_out_under_finally(tag: str) -> str:
    proceeded = signalled()
    try:
        async with asyncio.timeout(5):
            return await available(tag)
    finally:
        await proceeded()


@durable
async def bug_under_finally(tag: str) -> str:
    try:
        return await transfer(tag)
    finally:
        await do(tag, "unlock")


@durable
async def child_under_finally(tag: str) -> str:
    try:
        return await transfer.child(tag)
    finally:
        await do(tag, "unlock")


@durable
async def signalled_transfer(tag: str) -> str:
    await signalled()()
    return await transfer(tag)


@durable
async def reports_later(tag: str) -> Any:
    child = signalled_transfer.with_options(id="part").child(tag)
    result, _ = await asyncio.gather(child, signalled()(), return_exceptions=True)
    if isinstance(result, Exception):
        raise result
    return result


@durable
async def three_children(tag: str) -> list[Any]:
    results = await asyncio.gather(*(transfer.child(tag, name) for name in "ABC"), return_exceptions=True)
    if failures := [each for each in results if isinstance(each, Exception)]:
        raise RuntimeError(f"{len(failures)} transfers failed")
    return results


@durable
async def failing_side_effect(tag: str) -> str:
    await do(tag, "charge")
    return str(workflow.side_effect(lambda: bug(tag) or "read"))


@durable
async def bug_after_fallback(tag: str) -> str:
    try:
        await call_bank(tag)
    except ActivityError:
        await do(tag, "invoice")
        bug(tag)
    return "paid"


@durable
async def failing_fallback(tag: str) -> str:
    try:
        return await call_bank(tag)
    except ActivityError:
        return await transfer.child(tag)


@durable
async def branches_with_cleanup(tag: str) -> None:
    async def branch(name: str) -> None:
        try:
            await checked(tag, name)
        finally:
            await hold(tag, f"unlock{name}") if name == "B" else await asyncio.sleep(2)

    async with asyncio.TaskGroup() as group:
        for name in "AB":
            group.create_task(branch(name))


@durable
async def mail_on_both_paths(tag: str) -> str:
    try:
        await transfer(tag)
    except KeyError:
        await do(tag, "mail")
        raise
    return await do(tag, "mail")


@durable
async def times_out(tag: str) -> str:
    await do(tag, "charge")
    async with asyncio.timeout(3):
        return await available(tag)


@durable
async def wrong_argument_of_child(tag: str) -> str:
    return await shipment.child("DE" if Ledger(tag).is_fixed else "Germany")


@durable
async def shipment(country: str) -> str:
    return await ship(country)


@durable
async def parcel(tag: str) -> str:
    """Take further steps while a call with a wrong argument is in progress."""
    carrier = asyncio.ensure_future(find_carrier("DE" if Ledger(tag).is_fixed else "Germany"))
    await do(tag, "pack")
    await do(tag, "label")
    return await carrier


@durable
async def fails_during_its_child(tag: str) -> str:
    proceeded = signalled()
    child = asyncio.ensure_future(parcel.child(tag))
    await proceeded()
    bug(tag)
    return await child


@durable
async def late_approval(tag: str) -> str:
    """Let a time limit expire while an activity is in progress. The correction lengthens the limit."""
    approved, proceeded = signalled("approve"), signalled()
    in_progress = asyncio.ensure_future(available(tag))
    try:
        async with asyncio.timeout(3600 if Ledger(tag).is_fixed else 0.1):
            await approved()
    except TimeoutError:
        await do(tag, "refund")
    else:
        await do(tag, "ship")
    await proceeded()
    bug(tag)
    return await in_progress


@durable
async def reminders(tag: str) -> None:
    """Sleep while an activity is in progress. The correction gives the first sleep the length of the second."""
    hours = (2, 3) if Ledger(tag).is_fixed else (1, 2)
    waits = asyncio.gather(available(tag), *(asyncio.sleep(3600 * count) for count in hours))
    await do(tag, "invite")
    await waits


@durable
async def impatient(tag: str) -> str:
    call = asyncio.ensure_future(available(tag))
    await asyncio.wait([call], timeout=3600 if Ledger(tag).is_fixed else 0.1)
    return call.result()


@durable
async def bug_under_a_limit(tag: str) -> str:
    async with asyncio.timeout(3600):
        in_progress = asyncio.ensure_future(available(f"{tag}-service"))
        await do(tag, "charge")
        bug(tag)
        await do(tag, "invoice")
        return await in_progress


@durable
async def fee_with_the_time(tag: str) -> str:
    try:
        return await transfer(tag)
    finally:
        await do(tag, f"fee {workflow.now()}")


@durable
async def stamps_meanwhile(tag: str) -> None:
    """Pay with the time as an argument, after another task has failed."""

    async def pay() -> None:
        await signalled()()
        await do(tag, f"pay {workflow.now()}")

    for result in await asyncio.gather(checked(tag, "checked"), pay(), return_exceptions=True):
        if isinstance(result, Exception):
            raise result


@durable
async def outlives_its_gather(tag: str) -> None:
    """Fail in two tasks, the second time after their `gather` has raised. A signal then lets the workflow fail."""

    async def send() -> None:
        await signalled("send")()
        await ship("DE" if Ledger(tag).is_fixed else "Germany")

    async def process() -> None:
        await asyncio.gather(checked(tag, "checked"), send())

    order = asyncio.create_task(process())
    await signalled()()
    await order


@durable
async def changed_amount(tag: str) -> None:
    """Fail in one task, while the correction also changes the finished work of another."""

    async def pay() -> None:
        await do(tag, f"pay {2 if Ledger(tag).is_fixed else 1}")

    for result in await asyncio.gather(call_bank(tag), pay(), return_exceptions=True):
        if isinstance(result, Exception):
            raise result


@durable
async def batch_with_new_ids(tag: str) -> None:
    """Continue after a failure with work whose arguments are random."""
    errors = []
    try:
        await call_bank(tag)
    except ActivityError as error:
        errors.append(error)
    await do(tag, workflow.side_effect(lambda: f"pay {os.urandom(4).hex()}"))
    if errors:
        raise errors[0]


@durable
async def calls_over_http(tag: str, url: str) -> None:
    await workflow.task(http={"url": url}, options={"max_attempts": 2})


@durable
async def starts_detached(tag: str, has_bug: bool = False) -> str:
    run_id = (wallet if has_bug else transfer).with_options(id="cart").detached(tag)
    if has_bug:
        await do(tag, "started")
        bug(tag)
        await workflow.handle(f"{tag}/cart").signal("close")
    return run_id


@durable
async def reads_the_time(tag: str) -> list[str]:
    await do(tag, "ask")
    bug(tag)
    now, run_id = workflow.now(), workflow.info().run_id
    await asyncio.sleep(0.01)
    return [now.isoformat(), run_id]


@durable
async def refuses(tag: str) -> None:
    raise PermanentError("no funds", details={"missing": 250})


@durable
async def asks_child(tag: str) -> list[Any]:
    try:
        await refuses.child(tag)
    except ActivityError as error:
        return [error.reason, error.type, error.details]
    return []


# Cancellation and pause.


@durable
async def payout(tag: str, attempts: int = 1) -> str:
    try:
        return await do.with_options(max_attempts=attempts)(tag, "wired")
    except asyncio.CancelledError:
        await do(tag, "refund")
        raise


@durable
async def saga(tag: str) -> None:
    try:
        await asyncio.sleep(float("inf"))
    except asyncio.CancelledError:
        await hold(tag, "release stock")
        await do(tag, "refund")
        raise


@durable
async def two_steps(tag: str, attempts: int) -> str:
    await hold(tag, "first")
    return await do.with_options(max_attempts=attempts)(tag, "second")


@durable
async def queued_work(tag: str) -> list[str]:
    """Request work in a pool whose worker the test starts later."""
    child = payout.with_options(pool="late").child(tag)
    return list(await asyncio.gather(do.with_options(pool="late")(tag, "queued"), child))


@durable
async def starts_late_child(tag: str) -> None:
    payout.with_options(pool="late").detached(tag)
    await signalled()()


@durable
async def limited_work(tag: str, count: int) -> list[str]:
    limited = do.with_options(pool="late", concurrency={"max": 1}, max_attempts=1)
    return list(await asyncio.gather(*(limited(tag, "paid") for _ in range(count))))


@durable
async def worker_of_limit(tag: str) -> None:
    await do(tag, "begun")
    await asyncio.sleep(3600)


@durable
async def limited_children(tag: str) -> None:
    child = worker_of_limit.with_options(concurrency={"max": 1}, on_parent_end="cancel")
    await asyncio.gather(*(child.child(tag) for _ in range(5)))


# Messages.


@durable
async def wallet(tag: str) -> int:
    cents = 0

    @workflow.update
    def deposit(amount: int) -> int:
        nonlocal cents
        cents += amount
        return cents

    @deposit.validator
    def _terminates(amount: int) -> None:
        while amount < 0:
            pass

    @workflow.query
    def pages(size: int) -> int:
        count = 0
        while count * size < 10:
            count += 1
        return count

    @workflow.signal
    def add(amount: int) -> None:
        deposit(amount)

    await signalled("close")()
    return cents


@durable
async def counter(tag: str, count: int = 0) -> None:
    added: list[int] = []

    @workflow.update
    def add() -> int:
        added.append(1)
        return count + len(added)

    await workflow.until(lambda: added)
    workflow.continue_as_new(tag, count + len(added))


@durable
async def fails_before_its_next_chapter(tag: str, added: int = 0) -> None:
    count = added

    @workflow.update
    def add() -> int:
        nonlocal count
        count += 1
        return count

    await workflow.until(lambda: count > added)
    bug(tag)
    workflow.continue_as_new(tag, count)


@durable
async def signals_its_child(tag: str) -> str:
    await workflow.handle(wallet.detached(tag)).signal("close")
    return "sent"


@durable
async def needs_the_signal_of_its_start(tag: str) -> str:
    await signalled()()
    await do(tag, "attempt")
    if len(workflow.side_effect(Ledger(tag).lines)) < 2:
        raise KeyError("first attempt")
    return "second attempt"


@durable
async def greet(tag: str, person: dict[str, str]) -> str:
    await signalled()()
    return await do(tag, f"hello {person.get('name', 'stranger')}")


class ThreadCodec:
    """Codec that notes the threads in which it runs, and refuses values of another key."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def encode(self, plain: bytes) -> bytes:
        if "LEDGER_FOLDER" in os.environ:
            Ledger("codec").add(threading.current_thread().name)
        return self._key + plain[::-1]

    def decode(self, encoded: bytes) -> bytes:
        if not encoded.startswith(self._key):
            raise ValueError("another key")
        return self.encode(encoded.removeprefix(self._key)).removeprefix(self._key)


codec = ThreadCodec(b"a")


# Size.


@durable
async def chain(tag: str, steps: int) -> int:
    proceed, number = signalled(), 0
    while number < steps:
        number = await step(number)
    await do(tag, "waits")
    await proceed()
    return number


@durable
async def computes(tag: str) -> str:
    """Compute a little in each step; after the ledger is fixed, so much that a replay takes eight seconds."""
    proceed = signalled()
    for number in range(80):
        await step(number)
        _compute(0.1 if Ledger(tag).is_fixed else 0)
    await proceed()
    return "replayed"


def _compute(seconds: float) -> None:
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass


@durable
async def fan_out(tag: str, items: int, pool: str | None = None) -> int:
    return sum(await asyncio.gather(*(step.with_options(pool=pool)(number) for number in range(items))))
