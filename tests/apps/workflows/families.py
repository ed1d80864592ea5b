"""Parents and children with options, handles and IDs. A `tag` names the ledger of their effects."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger


class DeclinedError(PermanentError):
    """Refusal of a payment."""


@activity
def note(tag: str, line: str) -> int:
    """Add a line to the ledger; return how often it has that line."""
    Ledger(tag).add(line)
    return Ledger(tag).lines().count(line)


@activity
def charge(tag: str) -> str:
    if not Ledger(tag).is_fixed:
        raise DeclinedError("no funds", details={"code": 51})
    return "paid"


@activity(timeout="336h", heartbeat="10m")
def download(tag: str, part: str = "part") -> None:
    """Write until a heartbeat raises, and once more after that."""
    Ledger(tag).add(f"{part} begun")
    try:
        while True:
            activity.heartbeat({"part": part})
            time.sleep(0.05)
    finally:
        time.sleep(0.5)
        Ledger(tag).add(f"{part} written")


@activity(retry_policy={"initial": "0s"})
def count_pages() -> list[Any]:
    info = activity.info()
    activity.emit(f"attempt {info.attempt}")
    if info.details is None:
        activity.heartbeat(7)
        raise OSError("connection reset")
    return [info.attempt, info.details]


@workflow
async def pay(tag: str) -> str:
    await note(tag, "reserved")
    return await charge(tag)


@workflow
async def machine(tag: str) -> str:
    """Wait for the signal `boot`, and release the machine in any case."""
    images: list[str] = []

    @workflow.signal
    def boot(image: str) -> None:
        images.append(image)

    @workflow.query
    def own_id() -> str:
        return workflow.info().workflow_id

    try:
        await note(tag, "acquired")
        await workflow.until(lambda: images)
    finally:
        await asyncio.sleep(0.2)
        await note(tag, "released")
    return f"{workflow.info().workflow_id} runs {images[0]}"


@workflow
async def probe(tag: str, behaviour: str = "report") -> dict[str, Any]:
    """Fail in the first attempt, wait, or report the context and the time of the start."""
    began = workflow.now().timestamp()
    if await note(tag, "begun") == 1 and behaviour == "fail once":
        raise KeyError("first attempt")
    if behaviour in ("wait", "pause"):
        await asyncio.sleep(3600 if behaviour == "wait" else 0.3)
    await note(tag, "ended")
    return {"context": dict(workflow.info().context), "began": began}


def _outcome(error: ActivityError) -> list[Any]:
    return [error.reason, error.type, error.details]


@workflow
async def parent(name: str, options: dict[str, Any], *args: Any) -> Any:
    """Return the result of a child of this module, or reason, type and details of its failure."""
    try:
        return await workflow.named(f"{__name__}.{name}").with_options(**options).child(*args)
    except ActivityError as error:
        return _outcome(error)


@workflow
async def unguarded(tag: str, options: dict[str, Any]) -> str:
    return await pay.with_options(**options).child(tag)


@workflow
async def rack(tag: str, options: dict[str, Any], action: str) -> Any:
    """Start a machine, and signal it, cancel it, await it or leave it."""
    try:
        handle = await machine.with_options(**options).start_child(tag)
    except ActivityError as error:
        return error.reason
    if action == "leave":
        return handle.id
    if action == "boot":
        await handle.signal("boot", "debian")
    elif action == "boot twice":
        await handle.signal("boot", "debian")
        await asyncio.wait([handle])
        await handle.signal("boot", "debian")
    elif action == "cancel":
        await asyncio.sleep(1)
        handle.cancel()
    await asyncio.wait([handle])
    try:
        return "cancelled by its handle" if handle.cancelled() else handle.result()
    except ActivityError as error:
        return error.reason


@workflow
async def detaching(tag: str, options: dict[str, Any]) -> str:
    return machine.with_options(**options).detached(tag)


@workflow
async def trip(tag: str, options: dict[str, Any]) -> None:
    try:
        await machine.with_options(**options).child(tag)
    finally:
        await note(tag, "trip closed")


@workflow
async def impatient(tag: str, options: dict[str, Any]) -> Any:
    """Give a child up, and start another one with the same options."""
    first = await machine.with_options(**options, wait_for_stop=False).start_child(tag)
    await asyncio.wait([first], timeout=0.2)
    first.cancel()
    await asyncio.wait([first])
    second = await machine.with_options(**options).start_child(tag)
    await second.signal("boot", "again")
    return await second


@workflow
async def mirror(tag: str, parts: list[str], waits: bool) -> None:
    try:
        await asyncio.gather(*(download.with_options(wait_for_stop=waits)(tag, part) for part in parts))
    except asyncio.CancelledError:
        await note(tag, "parts removed")
        raise


@workflow
async def reader(tag: str) -> Any:
    workflow.emit("begun")
    pages = await count_pages()
    workflow.set_labels(state="read")
    return [pages, await activity.named(f"{__name__}.note")(tag, "by name")]


@workflow
async def calls_by_name(name: str, pool: str, *args: Any) -> Any:
    return await activity.named(name).with_options(pool=pool)(*args)
