"""Random workflows that write their effects into a ledger; `test_random_ledgers` interrupts and checks them.

A program is a list of chapters, each a list of statements `[kind, name, *blocks]`. The statements in FAILURES fail
until they are fixed: those with even numbers first, the others by a later correction.
"""

from __future__ import annotations

import asyncio
import functools
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from typing import Any
from uuid import UUID

from pydantic import BaseModel, Field

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger

Statement = list[Any]
EFFECTS = (
    "pay",
    "refund",
    "typed",
    "once",
    "stamped",
    "slow",
    "fallback",
    "outage",
    "wrong_argument",
    "backup",
)
FAILURES = ("backup", "outage", "wrong_argument", "bug", "side_effect")
_SIMPLE = ("pay", "pay", "refund", "typed", "once", "stamped", "fallback", "sleep")
_BLOCKS = {
    "finally": 1,
    "child": 1,
    "cancelled_child": 1,
    "detached": 1,
    "timeout": 1,
    "gather": 2,
    "settle": 3,
    "group": 2,
    "named_child": 1,
    "retried_child": 1,
}
# With IDs of the team, or with effects that depend on the timing. `stopped` has no block.
OF_FAMILIES = {"team_child": 1, "handle": 1, "stopped": 0}


def generate(
    chance: random.Random, *, may_fail: bool, first: int = 0, with_families: bool = False
) -> list[list[Statement]]:
    """Return a program with up to three chapters, whose statements have numbers from `first` on."""
    names, kinds_of_blocks = (
        (f"e{number}" for number in count(first)),
        _BLOCKS | (OF_FAMILIES if with_families else {}),
    )

    def block(depth: int, may_fail: bool) -> list[Statement]:
        statements = []
        for _ in range(chance.randint(1, 3 if depth == 2 else 2)):
            draw = chance.random()
            if depth and draw < 0.4:
                kind = chance.choice(list(kinds_of_blocks))
                may_fail_inside = may_fail and kind not in ("detached", "retried_child")
                blocks = [block(depth - 1, may_fail_inside) for _ in range(kinds_of_blocks[kind])]
                statements.append([kind, next(names), *blocks])
            else:
                kinds = FAILURES if may_fail and draw > 0.85 else ("slow",) if draw < 0.01 else _SIMPLE
                statements.append([chance.choice(kinds), next(names)])
        return statements

    return [block(2, may_fail) for _ in range(chance.choice((1, 1, 2, 3)))]


def walk(statements: list[Statement]) -> Iterator[Statement]:
    for statement in statements:
        yield statement
        for block in statement[2:]:
            yield from walk(block)


def traced(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def _record(tag: str, name: str, after: str) -> str:
    """Note an effect with its idempotency key, and the effect whose result led to it."""
    Ledger(tag).add(f"effect {name} {activity.info().run_id} {after}")
    return name


@activity
@traced
def pay(tag: str, name: str, after: str) -> str:
    return _record(tag, name, after)


@activity
@traced
def refund(after: str, name: str, tag: str) -> str:
    return _record(tag, name, after)


@dataclass(frozen=True)
class Line:
    price: Decimal
    key: UUID | None


class Order(BaseModel):
    lines: dict[tuple[int, int], Line]
    due: datetime
    cents: int = Field(0, serialization_alias="amountCents")
    note: str | None = None


def _order(name: str) -> Order:
    number = int(name[1:])
    lines = {(number, 1): Line(Decimal(number) / 8, UUID(int=number) if number % 2 else None)}
    return Order(lines=lines, due=datetime(2027, 1, 1, number % 24, tzinfo=UTC), cents=number)


@activity
@traced
def typed(tag: str, name: str, after: str, order: Order) -> Order:
    if order != _order(name) or "note" in order.model_fields_set:
        Ledger(tag).add(f"changed {name}")
    _record(tag, name, after)
    return order


@activity
def stamped(tag: str, name: str, after: str, at: datetime) -> str:
    return _record(tag, name, after)


@activity
def slow(tag: str, name: str, after: str) -> str:
    time.sleep(1.1)  # it becomes a run
    return _record(tag, name, after)


@activity
def checked(tag: str, name: str, after: str, is_valid: bool, needs_fix: bool) -> str:
    if not is_valid or (needs_fix and not _is_fixed(tag, name)):
        raise PermanentError("refused")
    return _record(tag, name, after)


@activity
def fallible(tag: str, name: str, after: str) -> str:
    """Fail before the correction, so that a fallback takes its place."""
    if not Ledger(tag).is_fixed:
        raise PermanentError("declined")
    return _record(tag, name, after)


def _is_fixed(tag: str, name: str) -> bool:
    return Ledger(f"{tag}-odd" if int(name[1:]) % 2 else tag).is_fixed


def _bug(tag: str, name: str) -> None:
    if not _is_fixed(tag, name):
        raise KeyError("bug")


async def _effect(tag: str, kind: str, name: str, after: str) -> None:
    match kind:
        case "pay":
            await pay(tag=tag, name=name, after=after)
        case "refund":
            await refund(tag=tag, name=name, after=after)
        case "typed":
            assert await typed(tag, name, after, _order(name)) == _order(name)
        case "stamped":
            await stamped(tag, name, after, workflow.now())
        case "slow":
            await slow(tag, name, after)
        case "outage" | "wrong_argument":
            await checked(tag, name, after, kind == "outage" or _is_fixed(tag, name), kind == "outage")
        case "fallback" | "backup":
            try:
                await fallible(tag, name, after)
            except ActivityError as error:
                if error.reason == "lease_expired":  # its lost attempts may have taken effect
                    raise
                await checked(tag, name, after, True, kind == "backup")
        case "once":
            try:
                await pay.with_options(max_attempts=1)(tag, name, after)
            except ActivityError as error:
                if "may have taken effect" not in error.error and error.reason != "lease_expired":
                    raise
                await pay(tag, f"{name}?", "-")


async def execute(tag: str, statements: list[Statement], after: str | None) -> str | None:
    """Execute statements. `after` is the last effect of this task; None in children, which have their own inbox."""
    for kind, name, *blocks in statements:
        if kind in EFFECTS:
            await _effect(tag, kind, name, after or "-")
            after = after and name
        elif blocks or kind == "stopped":
            await _block(tag, kind, name, blocks, after)
        elif kind == "sleep":
            await asyncio.sleep(0.05)
        elif kind == "side_effect":
            workflow.side_effect(functools.partial(_bug, tag, name))
        else:
            _bug(tag, name)
    return after


async def _block(tag: str, kind: str, name: str, blocks: list[list[Statement]], after: str | None) -> None:
    match kind:
        case "finally":
            try:
                await execute(tag, blocks[0], after)
            finally:
                await pay(tag, name, "-")
        case "child" | "cancelled_child":
            await part.with_options(on_parent_end="terminate" if kind == "child" else "cancel").child(
                tag, blocks[0]
            )
        case "named_child":
            await part.with_options(id=name, timeout="1h").child(tag, blocks[0])
        case "retried_child":
            await second_try.with_options(max_attempts=2, retry_policy={"initial": "0s"}).child(
                tag, blocks[0]
            )
        case "team_child":
            await part.with_options(workflow_id=f"{tag}:{name}", if_ended="refuse").child(tag, blocks[0])
        case "handle":
            options = {"workflow_id": f"{tag}:{name}"} if int(name[1:]) % 2 else {}
            handle = await signalled.with_options(**options).start_child(tag, blocks[0])
            await handle.signal("proceed")
            await handle
        case "stopped":
            await _stop(tag, name)
        case "detached":
            part.detached(tag, blocks[0])
        case "timeout":
            async with asyncio.timeout(3600):
                await execute(tag, blocks[0], after)
        case "group":
            async with asyncio.TaskGroup() as group:
                for block in blocks:
                    group.create_task(execute(tag, block, after))
        case _:
            work = (execute(tag, block, after) for block in blocks)
            for result in await asyncio.gather(*work, return_exceptions=kind == "settle"):
                if isinstance(result, BaseException):
                    raise result


@workflow(trusted=["workflows.effects"])
async def part(tag: str, statements: list[Statement]) -> None:
    await execute(tag, statements, None)


@workflow(trusted=["workflows.effects"])
async def second_try(tag: str, statements: list[Statement]) -> None:
    if workflow.info().chapter == 1:
        raise KeyError("first attempt")
    await execute(tag, statements, None)


@workflow(trusted=["workflows.effects"])
async def signalled(tag: str, statements: list[Statement]) -> None:
    signals: list[bool] = []

    @workflow.signal
    def proceed() -> None:
        signals.append(True)

    await workflow.until(lambda: signals)
    await execute(tag, statements, None)


@activity(timeout="1h", heartbeat="30m", wait_for_stop=True)
def write_until_stopped(tag: str, name: str) -> None:
    try:
        while True:
            activity.heartbeat()
            time.sleep(0.05)
    finally:
        time.sleep(0.2)
        Ledger(tag).add(f"written {name}")


@activity
def clean_up(tag: str, name: str) -> None:
    Ledger(tag).add(f"cleaned {name}")


@workflow(trusted=["workflows.effects"], wait_for_stop=True)
async def writer(tag: str, name: str) -> None:
    await write_until_stopped(tag, name)


async def _stop(tag: str, name: str) -> None:
    """Cancel an activity, a child or a child with an ID of the team, and clean up after it."""
    team_child = writer.with_options(workflow_id=f"{tag}:{name}").child
    try:
        async with asyncio.timeout(1):
            await (write_until_stopped, writer.child, team_child)[int(name[1:]) % 3](tag, name)
    except TimeoutError:
        await clean_up(tag, name)


@workflow(trusted=["workflows.effects"])
async def program(tag: str, chapters: list[list[Statement]], received: list[str]) -> list[str]:
    """Execute the chapters, wait for the signal `note("end")`, and return the messages in their order."""

    @workflow.signal
    def note(text: str) -> None:
        received.append(text)

    @workflow.update
    async def deposit(name: str) -> str:
        received.append(name)
        return await pay(tag, name, "-")

    await execute(tag, chapters[0], "-")
    if len(chapters) == 1:
        await workflow.until(lambda: "end" in received)
    await workflow.until(workflow.all_handlers_finished)
    if len(chapters) > 1:
        workflow.continue_as_new(tag, chapters[1:], received)
    return received


@activity
def announce(tag: str, run_id: str) -> None:
    Ledger(tag).add(f"announced {run_id} {activity.info().workflow_id}")


@workflow(trusted=["workflows.effects"])
async def approval(tag: str, statements: list[Statement]) -> str:
    """Publish the workflow's ID, and execute the statements for the first signal."""
    names: list[str] = []

    @workflow.signal
    def approve(name: str) -> None:
        names.append(name)

    await announce(tag, workflow.info().run_id)
    await workflow.until(lambda: names)
    await execute(tag, statements, None)
    return names[0]


@workflow(trusted=["workflows.effects"])
async def failing_cleanup(tag: str, statements: list[Statement]) -> None:
    try:
        await pay(tag, "begun", "-")
        await execute(tag, statements, None)
        await workflow.until(lambda: workflow.info().chapter > 1)
    except asyncio.CancelledError:
        await checked(tag, "cleanup", "-", False, False)


@workflow(trusted=["workflows.effects"])
async def account(tag: str, statements: list[Statement]) -> None:
    """Execute the statements, and those of each message. `next` begins a chapter, and `fail` another attempt."""
    orders: list[Any] = [statements]

    @workflow.signal
    def order(work: Any) -> None:
        orders.append(work)

    @workflow.update
    async def book(work: list[Statement]) -> None:
        await execute(tag, work, None)

    while True:
        await workflow.until(lambda: orders)
        match orders.pop(0):
            case "end":
                return
            case "next":
                workflow.continue_as_new(tag, [])
            case "fail":
                raise KeyError("malformed")
            case work:
                await execute(tag, work, None)
