"""Workflows that catch the errors of their calls, and raise their own later."""

import asyncio
from contextlib import suppress

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger

TABLES = ("customers", "orders", "products")


@activity
def load(tag: str, table: str) -> None:
    if table == "orders" and not Ledger(tag).is_fixed:
        raise PermanentError("the warehouse is unreachable")
    Ledger(tag).add(table)


@activity
def connect(tag: str) -> None:
    Ledger(f"{tag}-connections").add("tried")
    if len(Ledger(f"{tag}-connections").lines()) == 1:
        raise PermanentError("busy")


async def _succeeds(call) -> bool:
    with suppress(ActivityError):
        return await call is not False
    return False


@workflow
async def stage(tag: str, raises: bool) -> bool:
    outcomes = [await _succeeds(load(tag, table)) for table in TABLES]
    if raises and not all(outcomes):
        raise RuntimeError("a table is missing")
    return all(outcomes)


@workflow(trusted=["workflows.effects"])
async def pipeline(tag: str, shape: str) -> str:
    while not await _succeeds(connect(tag)):
        pass
    match shape:
        case "parallel":
            outcomes = await asyncio.gather(*(_succeeds(load(tag, table)) for table in TABLES))
        case "loop":
            outcomes = [await stage(tag, False)]
        case "one-attempt":
            outcomes = [await _succeeds(load.with_options(max_attempts=1)(tag, table)) for table in TABLES]
        case "returned":
            errors = await asyncio.gather(*(load(tag, table) for table in TABLES), return_exceptions=True)
            outcomes = [not any(errors)]
        case "uncaught-child":
            outcomes = [await stage.child(tag, True)]
        case "own-bug":
            await stage(tag, False)
            outcomes = [True]
        case _:
            child = stage.with_options(workflow_id=f"{tag}-stage") if "linked" in shape else stage
            outcomes = [await _succeeds(child.child(tag, "failed" in shape))]
    await load(tag, "report")
    if not all(outcomes) or not Ledger(tag).is_fixed:
        raise RuntimeError("the pipeline is incomplete")
    return "loaded"
