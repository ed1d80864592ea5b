"""Runs of a team that are overdue, grouped by what they wait for."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from pydantic import Field

from tocsin.errors import TocsinError
from tocsin.ids import format_job_id
from tocsin.model.responses import Out
from tocsin.model.status import RunOrigin
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.model.wait import WAIT_TITLES, WaitCode
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import waiting_search
from tocsin.store.runs.summary import MAX_NAMED_JOBS
from tocsin.store.runs.wait_state import WaitState
from tocsin.store.runs.waiting import WaitingRun
from tocsin.store.scheduled_times import overdue
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.query import Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.explain_run import CauseOut, cause_view, causes_of

PATIENCE = timedelta(minutes=1)  # shorter waits are normal
MAX_CAUSES = 10  # each costs several statements
MAX_COUNTED_RUNS = 2_000  # see `waiting_search.search`
_EXPLAINED_RUNS = 3  # tried for each cause, because the oldest run of a backlog is the next to start


class WaitsQuery(Query):
    """Filters of waiting runs."""

    owner: str | None = Field(None, max_length=128, description="Runs of jobs with this owner.")
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class WaitOut(Out):
    """Runs that wait for the same cause."""

    cause: CauseOut = Field(description="Cause of the oldest run.")
    count: int = Field(description="Number of overdue runs.")
    waiting: int = Field(description="Number of runs, including those that are not overdue yet.")
    jobs: int = Field(description="Number of distinct jobs.")
    job_names: list[str] = Field(description=f"Names of at most {MAX_NAMED_JOBS} of the jobs.")
    oldest_run_id: str
    oldest_time: datetime


class UnfiredOut(Out):
    """Job that is due, and that no node has fired."""

    job_id: str
    job_name: str
    since: datetime


class WaitPage(Out):
    """Runs that were due more than a minute ago and have not started, longest wait first."""

    items: list[WaitOut] = Field(description=f"At most {MAX_CAUSES} causes.")
    count: int = Field(description="Number of overdue runs, including those of further causes.")
    waiting: int = Field(description="Number of all waiting runs, as in `GET /runs/waiting`.")
    complete: bool = Field(
        description=f"Whether all were counted: as in `GET /runs/waiting` with `countLimit={MAX_COUNTED_RUNS}`."
    )
    unfired: UnfiredOut | None = Field(description="The longest overdue job; a sign that a node is down.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


@dataclass(slots=True)
class _Group:
    """Runs that wait for the same queue, limit or jobs."""

    runs: list[WaitingRun] = field(default_factory=list)
    overdue: list[WaitingRun] = field(default_factory=list)

    @property
    def oldest(self) -> WaitingRun:
        return min(self.overdue, key=lambda run: run.scheduled_at)


def index(call: Call) -> ApiResponse:
    """GET /waits"""
    query = call.query_as(WaitsQuery)
    shards = call.settings.shards
    job_filter = JobFilter(namespace=call.namespace, owner=query.owner)
    before = call.first_shard(database_now) - PATIENCE
    result = waiting_search.search(shards, job_filter, limit=MAX_COUNTED_RUNS)
    incomplete = check_complete(result.missing, partial=query.partial)
    state = WaitState(call.settings, waiting_search.in_transaction)
    groups: defaultdict[object, _Group] = defaultdict(_Group)
    for run in result.runs:
        cause = state.cause_of(run)
        group = groups[cause, run.line]
        group.runs.append(run)
        if _is_overdue(run, cause, before):
            group.overdue.append(run)
    overdue_groups = [group for group in groups.values() if group.overdue]
    items = []
    count = sum(len(group.overdue) for group in overdue_groups)
    for group in sorted(overdue_groups, key=lambda group: group.oldest.scheduled_at)[:MAX_CAUSES]:
        if view := _view(call, group):
            items.append(view)
        else:
            count -= len(group.overdue)
    unfired = None
    if row := overdue.oldest(shards, job_filter, before):
        unfired = serialize(
            UnfiredOut, job_id=format_job_id(row.job_id), job_name=row.name, since=row.fire_at
        )
    page = serialize(
        WaitPage, result, items=items, count=count, waiting=len(result.runs), unfired=unfired, **incomplete
    )
    return as_json(page)


def _is_overdue(run: WaitingRun, cause: WaitCode, before: datetime) -> bool:
    """Return whether a wait needs attention. A queue of workflows is meant to have waiting ones."""
    is_in_queue = run.kind == WORKFLOW and run.origin != RunOrigin.SCHEDULE and run.limit_key is not None
    is_starting = cause == WaitCode.QUEUED and run.since > before
    return run.scheduled_at < before and not is_in_queue and not is_starting


def _view(call: Call, group: _Group) -> Json | None:
    """Return a group with the cause of its oldest run that still waits; None if its oldest runs have started."""
    for run in heapq.nsmallest(_EXPLAINED_RUNS, group.overdue, key=lambda run: run.scheduled_at):
        try:
            _, (cause, *_) = causes_of(call, run.key)
        except TocsinError:  # deleted in the meantime
            continue
        if cause.code in WAIT_TITLES:
            jobs = Counter(member.job_name for member in group.runs)
            return serialize(
                WaitOut,
                cause=cause_view(cause),
                count=len(group.overdue),
                waiting=len(group.runs),
                jobs=len(jobs),
                job_names=[name for name, _ in jobs.most_common(MAX_NAMED_JOBS)],
                oldest_run_id=str(run.key),
                oldest_time=run.scheduled_at,
            )
    return None


OPERATIONS = (
    Operation(
        "listWaits",
        "GET",
        "/waits",
        index,
        "List overdue runs by what they wait for",
        tag="runs",
        query=WaitsQuery,
        response=WaitPage,
    ),
)
