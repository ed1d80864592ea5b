"""Two releases of random workflows, chosen by RELEASE; `test_random_deployments` deploys, kills and checks them.

A program is a list of chapters, each a list of statements `[kind, name]`. The second release has patched steps, an
optional field and a handler that the first one lacks. Each effect is a row `tag name` that `activity.once` commits.
"""

from __future__ import annotations

import asyncio
import os
import random
import threading
import time
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import psycopg

from tocsin import ActivityError, activity, workflow

IS_NEW = os.environ.get("RELEASE") == "2"
Statement = list[str]
COMPENSATED = ("timed_out", "given_up", "child_given_up")
_KINDS = (*("step", "inserted", "replaced", "flagged", "sleep") * 3, *COMPENSATED)
_RETRIES: Any = {"max_attempts": 100, "retry_policy": {"initial": "0.1s", "max": "0.1s"}}
_threads = threading.local()


def generate(chance: random.Random) -> list[list[Statement]]:
    """Return a program with one or two chapters."""
    names = (f"e{number}" for number in count())
    return [
        [[chance.choice(_KINDS), next(names)] for _ in range(chance.randint(1, 2))]
        for _ in range(chance.choice((1, 1, 2)))
    ]


@dataclass
class Entry:
    tag: str
    name: str
    if IS_NEW:
        notes: list[str] = field(default_factory=lambda: ["none"])


def _connection() -> psycopg.Connection[Any]:
    if not hasattr(_threads, "connection"):
        _threads.connection = psycopg.connect(os.environ["SHOP_DATABASE"], autocommit=True)
    return _threads.connection


@activity(**_RETRIES)
def commit(entry: Entry, seconds: float = 0) -> Entry:
    with activity.once(connection := _connection()) as step:
        if not step.done:
            connection.execute("INSERT INTO entries (tag) VALUES (%s)", [f"{entry.tag} {entry.name}"])
            time.sleep(seconds)
    return entry


@activity(**_RETRIES)
def compensate(entry: Entry) -> None:
    """Note whether the step is visible."""
    with activity.once(connection := _connection()) as step:
        if not step.done:
            connection.execute(
                "INSERT INTO entries (tag) SELECT %(row)s || '-undone-' || count(*) FROM entries WHERE tag = %(row)s",
                {"row": f"{entry.tag} {entry.name}"},
            )


@workflow
async def slow_child(entry: Entry, seconds: float) -> None:
    await commit(entry, seconds)


async def _compensated(kind: str, entry: Entry) -> None:
    """Give up a step at about the time of its commit. A timer fires when a local activity has taken a second."""
    seconds = workflow.random().uniform(0, 0.4)
    try:
        if kind == "timed_out":
            await commit.with_options(timeout="0.1s", max_attempts=1)(entry, seconds)
        else:
            async with asyncio.timeout(0.3):
                await (commit if kind == "given_up" else slow_child.child)(entry, 0.8 + seconds)
    except TimeoutError, ActivityError:
        await compensate(entry)


async def _execute(tag: str, kind: str, name: str) -> None:
    is_patched = IS_NEW and kind in ("inserted", "replaced", "flagged") and workflow.patched(name)
    match kind:
        case "step":
            await commit(Entry(tag, name))
        case "inserted":
            if is_patched:
                await commit(Entry(tag, f"{name}-check"))
            await commit(Entry(tag, name))
        case "replaced":
            await commit(Entry(tag, f"{name}-new" if is_patched else f"{name}-old"))
        case "flagged":  # only the marker shows which branch the workflow has taken
            was_patched = workflow.side_effect(lambda: is_patched)
            await asyncio.sleep(0.1)
            await commit(Entry(tag, name if was_patched == is_patched else f"{name}-other-branch"))
        case "sleep":
            await asyncio.sleep(0.1)
        case _:
            await _compensated(kind, Entry(tag, name))


@workflow
async def entity(entry: Entry, chapters: list[list[Statement]], inbox: list[str]) -> bool:
    """Execute the chapters, and end when the inbox is empty. Return whether the second release has ended it."""

    @workflow.signal
    def note(name: str) -> None:
        inbox.append(name)

    @workflow.update
    def deposit(name: str) -> str:
        inbox.append(name)
        return name

    if IS_NEW:
        _define_new_handler(inbox)
    for kind, name in chapters[0]:
        await _execute(entry.tag, kind, name)
    if len(chapters) > 1:
        try:
            workflow.continue_as_new(entry, chapters[1:], inbox)
        finally:
            await asyncio.sleep(0.1)
    while inbox:
        await commit(Entry(entry.tag, inbox.pop(0)))
    return IS_NEW


@workflow
async def sender(workflow_id: str, name: str) -> bool:
    """Signal another workflow; return whether it has accepted the signal."""
    try:
        await workflow.handle(workflow_id).signal("note", name)
    except ActivityError:
        return False
    return True


if IS_NEW:

    def _define_new_handler(inbox: list[str]) -> None:
        @workflow.signal
        def remark(name: str) -> None:
            inbox.append(name)
