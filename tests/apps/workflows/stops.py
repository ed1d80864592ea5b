"""Workflows whose repair meets finished calls. The first argument of each is the tag of its ledger."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from uuid import UUID

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger
from workflows.incidents import do, durable, hold, signalled


@activity
def check(tag: str, item: int) -> str:
    if item % 2 == 0 and not Ledger(tag).is_fixed:
        raise PermanentError("the service is down")
    return f"receipt{item}"


@activity(max_attempts=1)
def send(tag: str, receipts: list[str]) -> None:
    Ledger(tag).add(",".join(receipts))


@durable
async def sender(tag: str, receipts: list[str]) -> None:
    await send(tag, receipts)


async def _check_all(tag: str) -> tuple[list[str], list[BaseException]]:
    results = await asyncio.gather(check(tag, 0), check(tag, 1), return_exceptions=True)
    errors = [result for result in results if isinstance(result, BaseException)]
    return [result for result in results if isinstance(result, str)], errors


@durable
async def summary(tag: str, shape: str = "awaited") -> None:
    """Send the receipts of the items that have succeeded."""
    receipts, errors = await _check_all(tag)

    @workflow.query
    def count() -> int:
        return len(receipts)

    match shape:
        case "awaited":
            await send(tag, receipts)
        case "compensated":
            try:
                await send(tag, receipts)
            except Exception:
                await do(tag, "compensation")
        case "next_to_other_work":
            await asyncio.gather(send(tag, receipts), *([] if errors else [hold(tag, "held")]))
        case "after_approval":
            if not errors:
                await signalled()()
            await send(tag, receipts)
        case "with_handle":
            await (await sender.start_child(tag, receipts))
        case _:
            sender.detached(tag, receipts)
    if errors:
        raise errors[0]
    if shape == "detached_before_next_chapter":
        workflow.continue_as_new(f"{tag}-next", "detached")


@durable
async def parent(tag: str, has_own_id: bool) -> None:
    child = summary.with_options(workflow_id=f"{tag}-child", if_ended="failed") if has_own_id else summary
    try:
        await child.child(tag)
    except ActivityError:
        await do(tag, "alert")
        raise


@durable
async def long_loop(tag: str, items: int) -> None:
    """Note each start of the code, and send a receipt for each item."""
    Ledger(f"{tag}-starts").add("start")
    errors = []
    for item in range(items):
        try:
            await send(tag, [await check(tag, item)])
        except ActivityError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("items have failed", errors)


@durable
async def with_identifiers(tag: str) -> None:
    """Draw a random ID only for the items that succeed."""
    errors = []
    for item in range(4):
        with suppress(ActivityError):
            errors.append(item)
            await check(tag, item)
            errors.pop()
            await send(tag, [str(item), str(workflow.uuid4())])
    if errors or not Ledger(f"{tag}-code").is_fixed:
        raise RuntimeError("items were skipped")


@activity
def pay_checked(tag: str, item: int, reference: int) -> None:
    if item == 0 and not Ledger(tag).is_fixed:
        raise PermanentError("the service is down")
    Ledger(tag).add(str(item))


@durable
async def with_early_references(tag: str, wait: str) -> None:
    """Derive each reference from the time, and wait for something else before its payment."""
    has_skipped = False
    for item in range(2):
        reference = round(workflow.now().timestamp() * 1_000_000)
        await (check(tag, 2 * item + 1) if wait == "call" else asyncio.sleep(0.1))
        try:
            await pay_checked(tag, item, reference)
        except ActivityError:
            has_skipped = True
    if has_skipped:
        raise RuntimeError("items were skipped")


@activity
def open_ticket(tag: str, item: int, ticket: str, fails: bool) -> None:
    Ledger(tag).add(f"open,{ticket}")
    if fails:
        raise PermanentError("the item is malformed")


@activity
def close_ticket(tag: str, ticket: str) -> None:
    Ledger(tag).add(f"close,{ticket}")


@durable
async def tickets(tag: str, is_last_malformed: bool) -> None:
    """Open and close a ticket for each item. The correction leaves out the last item."""
    has_skipped = False
    for item in range(1 if Ledger(tag).is_fixed else 2):
        try:
            await check(tag, item)
        except ActivityError:
            has_skipped = True
        else:
            *_, ticket = (str(workflow.uuid4()) for _ in range(2 - item))  # not at the other item's position
            with suppress(ActivityError):
                await open_ticket(tag, item, ticket, is_last_malformed and item == 1)
            await close_ticket(tag, ticket)
    if has_skipped:
        raise RuntimeError("items were skipped")


@activity
def next_number(tag: str) -> str:
    numbers = Ledger(f"{tag}-numbers")
    numbers.add("number")
    return str(len(numbers.lines()))


async def _send_invoices(tag: str, item_count: int, checks_first: bool = False) -> dict[str, list[str]]:
    """Send each item with a number and a random ID, and return these."""
    checks = [check(tag, item) for item in range(item_count)]
    if checks_first:
        checks = [asyncio.ensure_future(call) for call in checks]
        await asyncio.wait(checks)
    sent, errors = {}, []
    for item, call in enumerate(checks):
        try:
            await call
        except ActivityError as error:
            errors.append(error)
            continue
        number, identifier = await next_number(tag), str(workflow.uuid4())
        await send(tag, [str(item), number, identifier])
        sent[str(item)] = [number, identifier.upper()]  # a form that tocsin cannot replace in the result
    if errors:
        raise ExceptionGroup("items have failed", errors)
    return sent


@durable
async def invoices(tag: str, checks_first: bool = False) -> dict[str, list[str]]:
    return await _send_invoices(tag, 4, checks_first)


@durable
async def invoices_after_summary(tag: str) -> None:
    """Fail with the error of a check before the invoices, whose own errors are ignored."""
    (receipt,) = await asyncio.gather(check(tag, 4), return_exceptions=True)
    await do(f"{tag}-summary", str(receipt))
    with suppress(ExceptionGroup):
        await _send_invoices(tag, 2)
    if isinstance(receipt, BaseException):
        raise receipt


@durable
async def announced(tag: str) -> None:
    """Send the same summary whatever the items have done."""
    _, errors = await _check_all(tag)
    await send(tag, ["summary"])
    if errors:
        raise errors[0]


@activity
def is_ready(tag: str, item: int) -> bool:
    polls = Ledger(f"{tag}-polls-{item}")
    polls.add("poll")
    return len(polls.lines()) > 1


@durable
async def coupons(tag: str, shape: str) -> dict[str, str]:
    """Send each item with a short random ID, which no repair can recognize in arguments."""
    sent, errors = {}, []
    for item in range(4):
        code = workflow.uuid4().hex[:8] if shape == "drawn_first" else ""
        try:
            receipt = await check(tag, item)
        except ActivityError as error:
            errors.append(error)
            continue
        while shape == "polled" and not await is_ready(tag, item):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if shape == "branched" and receipt == "receipt2":
            await do(f"{tag}-extra", str(workflow.random().random()))
        sent[str(item)] = code or workflow.uuid4().hex[:8]
        await send(tag, [str(item), sent[str(item)]])
    if errors or not Ledger(f"{tag}-code").is_fixed:
        raise ExceptionGroup("items have failed", errors) if errors else RuntimeError("the code has a bug")
    return sent


@activity(max_attempts=1)
def charge(tag: str, item: str, request: str) -> None:
    tries = Ledger(f"{tag}-tries-{item}")
    tries.add("try")
    if not Ledger(tag).is_fixed and (item.startswith("b") or len(tries.lines()) == 1):
        raise PermanentError("the service is down")
    Ledger(tag).add(item)


@durable
async def retried_in_code(tag: str, items: list[str], request: str) -> None:
    """Try each item twice, with a new value for each try."""
    new_value = {"uuid": workflow.uuid4, "time": workflow.now, "number": count().__next__}[request]
    has_failed = False
    for item in items:
        for is_last in (False, True):
            with suppress(ActivityError):
                await charge(tag, item, str(new_value()))
                break
            has_failed |= is_last
    if has_failed:
        raise RuntimeError("items were skipped")


@durable
async def retried_with_recorded_uuid(tag: str) -> None:
    """Retry with new UUIDs. The first UUID equals its recorded random number, as does one UUID in 64."""
    number = workflow.random().getrandbits(128)
    request = UUID(int=number, version=4)
    if request.hex != f"{number:x}":
        workflow.continue_as_new(tag)
    with suppress(ActivityError):
        await charge(tag, "a", str(request))
    await charge(tag, "a", str(workflow.uuid4()))
    await charge(tag, "b", str(workflow.uuid4()))


@activity
async def pay(tag: str, item: int, reference: str) -> None:
    """Take effect; the payment of item 3 then hangs until the ledger is fixed."""
    Ledger(tag).add(f"{item},{activity.info().run_id}")
    while item == 3 and not Ledger(f"{tag}-hang").is_fixed:  # noqa: ASYNC110
        await asyncio.sleep(0.01)


@durable
async def payments(tag: str, reference: str) -> None:
    """Pay the items that pass the check, each with a reference that is a number or a short random ID."""
    paid = 0
    for item in (1, 2, 3):
        identifier = str(paid) if reference == "number" else workflow.uuid4().hex[:8]
        with suppress(ActivityError):
            await check(tag, item)
            await pay(tag, item, identifier)
            paid += 1


@activity
def provision(tag: str, identifier: str) -> None:
    calls = Ledger(f"{tag}-calls")
    calls.add("call")
    if len(calls.lines()) == 1:
        raise PermanentError("the service is down")
    Ledger(tag).add(identifier)


@durable
async def resources(tag: str) -> None:
    """Create two resources, which only a random ID tells apart."""
    created = 0
    await check(tag, 1)
    for _ in range(2):
        with suppress(ActivityError):
            await provision(tag, str(workflow.uuid4()))
            created += 1
    if created < 2:
        raise RuntimeError("resources were skipped")


@activity
async def await_receipts(tag: str, number: int) -> None:
    """End once this many receipts have been sent."""
    while len(Ledger(tag).lines()) < number:  # noqa: ASYNC110
        await asyncio.sleep(0.01)


@durable
async def numbered_as_completed(tag: str) -> None:
    """After a failed call, number three items in the order in which they become ready."""
    errors = await asyncio.gather(check(tag, 0), return_exceptions=True)
    ready: list[int] = []

    async def process(item: int) -> None:
        await await_receipts(tag, 2 - item)
        ready.append(item)
        await send(tag, [f"item{item}", f"number{len(ready)}"])

    await asyncio.gather(*map(process, range(3)))
    if isinstance(errors[0], BaseException):
        raise errors[0]


@activity
def named_number(tag: str, name: str) -> str:
    numbers = Ledger(f"{tag}-numbers")
    numbers.add(name)
    return f"number{len(numbers.lines())}"


@durable
async def overtaken(tag: str) -> None:
    """Number two items, of which the second takes the permit of a failed call and overtakes the first."""
    permits = asyncio.Semaphore(2)

    async def fail_early() -> None:
        async with permits:
            await check(tag, 0)

    async def process(item: int) -> None:
        async with permits:
            await await_receipts(tag, 2 - item)
            await send(tag, [f"item{item}", await named_number(tag, str(workflow.uuid4()))])

    error, *_ = await asyncio.gather(fail_early(), process(1), process(2), return_exceptions=True)
    if error:
        raise error


@activity
def note_check(tag: str) -> None:
    Ledger(tag).add("checked")


@durable
async def reversed_checks(tag: str) -> dict[str, str]:
    """Check three items, of which the first ends last, and then send these and two others with random IDs."""

    async def check_in_turn(item: int) -> None:
        await check(tag, item)
        if item == 0:
            await await_receipts(f"{tag}-checked", 1)
        elif item == 2:
            await note_check(f"{tag}-checked")

    async def send_with_id(item: int) -> None:
        identifier = workflow.uuid4().hex
        await send(tag, [str(item), identifier])
        sent[str(item)] = identifier.upper()  # a form that tocsin cannot replace in the result

    sent: dict[str, str] = {}
    errors = await asyncio.gather(*map(check_in_turn, range(3)), return_exceptions=True)
    for item in (item for item, error in enumerate(errors) if not error):
        await send_with_id(item)
    for item in (3, 5):
        await check(tag, item)
        await send_with_id(item)
    if any(errors):
        raise ExceptionGroup("items have failed", [error for error in errors if error])
    return sent


@durable
async def overtaken_references(tag: str, form: str, pause: float) -> dict[str, str]:
    """Send three items with random references. Item 2 takes the permit of item 0, and overtakes item 1."""
    permits = asyncio.Semaphore(2)
    draw = {
        "number": lambda: str(workflow.random().randrange(10**9)),
        "fraction": lambda: str(workflow.random().random()),
        "short": lambda: workflow.uuid4().hex[:12],
        "uuid": lambda: str(workflow.uuid4()),
        "last_of_many": lambda: [workflow.uuid4().hex[:12] for _ in range(100)][-1],
    }[form]
    references = {"batch": draw()}
    errors = []

    async def process(item: int) -> None:
        async with permits:
            try:
                await (await_receipts(tag, 2 - item) if item else check(tag, item))
            except ActivityError as error:
                errors.append(error)
                await note_check(f"{tag}-reported")  # a finished call that no repair makes again
                return
            await asyncio.sleep(pause)
            references[str(item)] = draw()
            await send(tag, [str(item), references["batch"], references[str(item)]])

    await asyncio.gather(*map(process, range(3)))
    if errors:
        raise errors[0]
    references["later"] = draw()
    return {name: reference.upper() for name, reference in references.items()}  # which tocsin cannot replace


@durable
async def overtaken_vouchers(tag: str) -> dict[str, str]:
    """As `overtaken_references`, but nothing in a call names its item."""
    permits = asyncio.Semaphore(2)
    codes = {}

    async def process(item: int) -> None:
        async with permits:
            await (await_receipts(tag, 2 - item) if item else check(tag, item))
            codes[str(item)] = workflow.uuid4().hex[:12]
            await send(tag, [codes[str(item)]])

    error, *_ = await asyncio.gather(*map(process, range(3)), return_exceptions=True)
    if error:
        raise error
    return codes


@durable
async def corrected_draws(tag: str, chapters: int) -> dict[str, str]:
    """Send two items. The code of item 0 raises where its correction draws a number."""
    if chapters > 1:
        corrected_draws.continue_as_new(tag, chapters - 1)
    references = {"batch": workflow.uuid4().hex[:12]}

    async def process(item: int) -> None:
        if item:
            await await_receipts(tag, 0)
        elif not Ledger(tag).is_fixed:
            raise RuntimeError("a bug")
        references[str(item)] = workflow.uuid4().hex[:12]
        await send(tag, [str(item), references["batch"], references[str(item)]])

    error, _ = await asyncio.gather(process(0), process(1), return_exceptions=True)
    if error:
        raise error
    return references
