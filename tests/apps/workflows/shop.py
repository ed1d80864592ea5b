"""Workflows for tests on real workers. Their activities send a request to the receiver at SHOP_URL."""

from __future__ import annotations

import asyncio
import os
import urllib.request

from tocsin import activity, workflow


@activity(timeout="30s", retryPolicy={"maxAttempts": 5, "initial": "0s"})
def add(number: int, more: int) -> int:
    """Add two numbers and notify the receiver."""
    with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/ok?number={number}", timeout=600) as answer:
        answer.read()
    return number + more


@activity(retryPolicy={"maxAttempts": 2, "initial": "0s"})
async def refuse(what: str) -> None:
    """Fail each time."""
    raise ValueError(what)


@workflow
async def count(steps: int, *, pause: float = 0) -> int:
    """Execute activities one after the other."""
    number = 0
    for _ in range(steps):
        number = await add(number, 1)
        if pause:
            await asyncio.sleep(pause)
    return number


@workflow
async def together(many: int) -> int:
    """Execute activities concurrently."""
    return sum(await asyncio.gather(*(add(n, 1) for n in range(many))))


@workflow
async def breaks(number: int) -> None:
    """Raise an error while an activity is running."""
    forgotten = asyncio.create_task(endless())
    await add(number, 1)
    raise RuntimeError(f"broken, {forgotten.done()}")


@workflow
async def in_vain() -> str:
    """Fail because an activity has used up its attempts."""
    await refuse("no stock")
    return "never"


@activity(retryPolicy={"maxAttempts": 5, "initial": "0s"})
def hold() -> None:
    """Wait until the receiver responds."""
    with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/hold", timeout=600) as answer:
        answer.read()


@workflow
async def changes() -> None:
    """Start with an additional activity in the next release."""
    if os.environ.get("SHOP_RELEASE") == "new":
        await add(1, 1)
    await hold()


@workflow
async def approval(order: str) -> str:
    """Wait for the signal `decide`."""
    decisions: list[str] = []
    seen: list[str] = []

    @workflow.signal
    def decide(word: str) -> None:
        decisions.append(word)

    @workflow.query
    def status() -> dict[str, list[str]]:
        return {"said": decisions, "seen": seen}

    @workflow.update
    def look(who: str) -> int:
        seen.append(who)
        return len(seen)

    @look.validator
    def _known(who: str) -> None:
        if who == "nobody":
            raise ValueError("nobody cannot look")

    await workflow.until(lambda: decisions)
    return f"{order}: {decisions[0]}"


@activity(timeout="60s", heartbeat="20s", retryPolicy={"maxAttempts": 3, "initial": "0s"})
def long_one(until: int) -> list[int]:
    """Continue from the heartbeat details of the previous attempt."""
    begun = int(activity.info().details or 0)
    for number in range(begun, until):
        with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/ok?long={number}", timeout=600) as answer:
            answer.read()
        activity.heartbeat(number + 1)
        if number == 3 and activity.info().attempt == 1:
            raise ConnectionError("the line went dead")
    return [begun, activity.info().attempt]


@workflow
async def patient(until: int) -> list[int]:
    """Execute a long activity that fails once."""
    return list(await long_one(until))


def _tell(what: str) -> None:
    with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/ok?{what}", timeout=600) as answer:
        answer.read()


@activity(timeout="60s", retryPolicy={"maxAttempts": 1})
async def endless() -> None:
    """Wait until cancelled."""
    try:
        print("endless_begun", flush=True)
        await asyncio.sleep(3600)
    finally:
        _tell("stopped")


@workflow
async def cleans_up() -> str:
    """Execute an activity after a cancellation."""
    try:
        await endless()
    except asyncio.CancelledError:
        await add(100, 1)
        raise
    return "never"


@workflow
async def child(number: int) -> int:
    """Execute one activity; used as a child workflow."""
    await asyncio.sleep(0.1)
    return int(await add(number, 1))


@workflow
async def family(depth: int) -> int:
    """Start nested child workflows, of which the innermost waits for a signal."""
    if depth:
        approval.detached(str(depth))
        return 1 + await family.with_options(id="next").child(depth - 1)
    messages: list[str] = []

    @workflow.signal
    def leave(word: str) -> None:
        messages.append(word)

    workflow.set_labels(state="waiting")
    await workflow.until(lambda: messages)
    return 0


@workflow
async def leaves_behind(number: int) -> None:
    """Start a detached workflow and end immediately."""
    child.detached(number)


@workflow
async def parent(many: int) -> int:
    """Start concurrent children, and one detached workflow."""
    child.detached(1000)
    return sum(await asyncio.gather(*(child.child(number) for number in range(many))))


@workflow
async def chapters(number: int = 0) -> int:
    """Continue as new several times."""
    number = int(await add(number, 1))
    await asyncio.sleep(0.05)
    if number < 5:
        workflow.continue_as_new(number)
    return number


@workflow
async def calls_http() -> str:
    """Execute an HTTP task."""
    return str(await workflow.task(http={"url": f"{os.environ['SHOP_URL']}/ok?task", "method": "GET"}))


@workflow
async def gives_up() -> str:
    """Return the reason why an activity did not start in time."""
    try:
        await add.with_options(scheduleToStart="1s")(1, 1)
    except Exception as error:
        return str(getattr(error, "reason", error))
    return "taken"


@activity(timeout="30s", retryPolicy={"maxAttempts": 5, "initial": "0s"})
async def slow(number: int) -> int:
    """Take longer than the limit of local activities."""
    await asyncio.sleep(1.2)
    _tell(f"slow={number}")
    return number + 1


@workflow
async def long_way(rounds: int) -> int:
    """Alternate short activities, timers and long activities."""
    number = 0
    for _ in range(rounds):
        number = await add(number, 1)
        await asyncio.sleep(0.05)
        number = await slow(await add(number, 1))
    return number


class _Codec:
    """Codec that inverts all bytes. A random prefix makes each encoding different, as a real cipher does."""

    def encode(self, plain: bytes) -> bytes:
        return os.urandom(4) + bytes(255 - byte for byte in plain)

    def decode(self, encoded: bytes) -> bytes:
        return bytes(255 - byte for byte in encoded[4:])


codec = _Codec()


@activity
def echo(word: str) -> str:
    """Return the argument."""
    return word


@workflow
async def secretive(word: str) -> str:
    """Pass a secret text through activities, children, side effects and signals."""
    received: list[str] = []

    @workflow.signal
    def say(more: str) -> None:
        received.append(more)

    @workflow.query
    def heard() -> list[str]:
        return received

    first = str(await echo(word))
    second = str(await child_echo.child(workflow.side_effect(lambda: word + "2")))
    await workflow.until(lambda: received)
    return first + second + received[0]


@activity(retry_policy={"initial": "0s"})
def resumed(word: str) -> str:
    """Fail twice, locally and as a run, and return the heartbeat details of the second attempt."""
    activity.heartbeat(word * activity.info().attempt)
    if activity.info().attempt < 3:
        raise ConnectionError
    return str(activity.info().details)


@workflow
async def resumes(word: str, options: dict[str, str]) -> list[str]:
    """Return the arguments, the first one by way of heartbeat details."""
    return [await resumed(word), *options.values()]


@workflow
async def child_echo(word: str) -> str:
    """Call `echo` in a child workflow, after a timer."""
    await asyncio.sleep(0.05)
    return str(await echo(word))


@activity(timeout="20s", retryPolicy={"maxAttempts": 2, "initial": "0s"})
def kill() -> None:
    """End the worker process."""
    _tell("kill")
    os._exit(5)


@workflow
async def deadly() -> str:
    """Return the reason why `kill` failed."""
    try:
        await kill()
    except Exception as error:
        return str(getattr(error, "reason", error))
    return "never"


@workflow(trusted=[__name__])
async def busy() -> None:
    """Loop forever without waiting."""
    while True:
        pass


@workflow
async def mislabelled(order: str) -> str:
    """Fail after an activity in the first release, because a label is missing."""
    number = await add(1, 1)
    labels = {"7": "seven"} if os.environ.get("SHOP_RELEASE") == "new" else {}
    return f"{labels[order]} {number}"
