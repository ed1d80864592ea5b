"""Workflow tasks of links, which stand for children with an ID of the team; see `tocsin.store.workflows.links`.

The values of the workflow and of its messages stay encoded, so a link needs neither the team's code nor its codec.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection

from tocsin import clock
from tocsin.errors import InvalidError
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.problems import parse
from tocsin.store.attempts.records import Claimed
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.workflows import links
from tocsin.store.workflows.links import IdTakenError, Link, Progress, Request
from tocsin.store.workflows.workflow_tasks import HistoryRequest, WorkflowTask
from tocsin.workflows.errors import describe
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.requests.start_request import StartBody
from tocsin_tasks.execution.outcome import Outcome, Resume, WorkflowDecided, held
from tocsin_tasks.workflows.reading import Reader

# A link also wakes this often, because a node of an earlier release wakes none, and a restore may lose the request.
CHECK_INTERVAL = timedelta(minutes=5)
_RELEASE_DELAY = timedelta(seconds=0.2)  # in which another link has usually freed the ID


async def run(reader: Reader, shards: ShardMap) -> Outcome:
    """Bring a link up to date with its workflow, and end it with the workflow's outcome."""
    page = await reader.page(HistoryRequest(key=reader.attempt.key, after=-1))
    items = [*page.inbox, *page.queries]
    return await asyncio.to_thread(_follow, shards, await reader.whole_claim(), items)


def _follow(shards: ShardMap, claimed: Claimed, items: list[Event]) -> Outcome:
    key, task = claimed.lease.key, claimed.task["workflow"]
    link = _at(shards, key.partition, lambda conn: links.read(conn, key, claimed.namespace))
    if claimed.hold and link.workflow is None and not any(item.kind is Kind.CANCEL for item in items):
        return held(claimed)
    try:
        progress = _progress(shards, link, _request(link, task, items))
    except IdTakenError as error:
        progress = Progress(
            None, (Kind.FAILED, {"error": str(error), "reason": error.code, "permanent": True})
        )
    except InvalidError as error:
        progress = Progress(None, (Kind.FAILED, {"error": describe(error), "permanent": True}))
    if progress is None:
        return Resume(delay=_RELEASE_DELAY, error="the previous workflow with its ID is being cancelled")
    if (workflow := progress.workflow) not in (None, link.workflow) and workflow:
        _at(shards, key.partition, lambda conn: links.set_workflow(conn, key, workflow))
    end = (Kind.SUCCEEDED, {"result": None}) if workflow and not task["awaited"] else progress.end
    check_at = _next_check(key)
    workflow_task = WorkflowTask(
        history=0,
        events=(Event(kind=end[0], at=clock.now(), data=from_json(end[1])),) if end else (),
        consumed=tuple(items),
        wake_at=None if end else check_at,
        previous_wake_at=check_at,
    )
    return WorkflowDecided(workflow_task=workflow_task)


def _request(link: Link, task: dict[str, Any], items: list[Event]) -> Request:
    fields = link.inherited | task["start"]
    fields["labels"] = link.inherited["labels"] | fields["labels"]
    start = parse(StartBody, fields).model_copy(
        update={"args": tuple(task["args"]), "kwargs": task["kwargs"]}
    )
    origin = task.get("origin") or str(link.key)
    return Request(
        start=start, origin=origin, parent_id=task["parentId"], on_parent_end=task["onParentEnd"], inbox=items
    )


def _progress(shards: ShardMap, link: Link, request: Request) -> Progress | None:
    """Return the state of the link's workflow; None while the parent of another one is about to free the ID."""
    partition = partition_of_name(link.namespace, str(request.start.id))
    try:
        return _at(shards, partition, lambda conn: links.follow(conn, link, request))
    except IdTakenError as error:
        if (starter := error.starter) is None:
            raise
    if _at(shards, starter.partition, lambda conn: links.is_cancelled(conn, starter)):
        return None
    # The other link may have passed its cancellation on since the refusal.
    return _at(shards, partition, lambda conn: links.follow(conn, link, request))


def _at[T](shards: ShardMap, partition: int, work: Callable[[Connection], T]) -> T:
    return transactions.at(shards, partition, lambda conn, _: work(conn))


def _next_check(key: RunKey) -> datetime:
    """Return the next of a link's fixed times, so that a wake-up in between adds no second timer."""
    return key.scheduled_at + CHECK_INTERVAL * ((clock.now() - key.scheduled_at) // CHECK_INTERVAL + 1)
