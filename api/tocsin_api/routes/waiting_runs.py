"""Waiting runs over HTTP: what each waits for and since when, with counts by cause, target and tier."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import Annotated
from uuid import UUID

from pydantic import Field

from tocsin.model.responses import Out
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import MAX_TARGET_CHARS
from tocsin.model.wait import WAIT_TITLES, WaitCode
from tocsin.store.runs import waiting, waiting_search
from tocsin.store.runs.wait_state import WaitState
from tocsin.store.runs.waiting import WaitingRun
from tocsin_api.http.pagination import Cursor, Limit, Pager, check_complete
from tocsin_api.http.query import CommaList, Flag
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, invalid, serialize
from tocsin_api.routes.run_search import JobFilters
from tocsin_api.routes.runs import key_fields

MAX_COUNTED_VALUES = 20


class WaitingRunQuery(JobFilters):
    """Filters of waiting runs, and a page of the list."""

    cause: Annotated[list[WaitCode], CommaList] = Field(
        default_factory=list, description="Comma-separated list of causes, such as `rate,workers_full`."
    )
    target: str | None = Field(None, max_length=MAX_TARGET_CHARS, description="Runs with this `target`.")
    tier: Annotated[list[Tier], CommaList] = Field(
        default_factory=list, description="Comma-separated list of tiers."
    )
    count_limit: int = Field(
        waiting.MAX_COUNTED_RUNS,
        ge=1,
        le=waiting.MAX_COUNTED_RUNS,
        description="Maximum number of runs to read in each shard, for each of these waits: for a worker, a permit, "
        "an earlier run, an upstream job and a node.",
    )
    partial: Flag = Field(
        False, description="Return a partial list if shards are unreachable, and name these shards."
    )
    limit: Limit
    cursor: Cursor


class WaitingRunOut(Out):
    """Run that is due and has not begun its attempt."""

    run_id: str
    job_id: str
    job_name: str
    nominal_time: datetime
    kind: str
    tier: Tier
    pool: str
    target: str = Field(description="Host, image, function, workflow or activity; for a command, its job.")
    cause: WaitCode = Field(description="The `code` of `GET /runs/{runId}/why`.")
    title: str = Field(description="The cause in words.")
    since: datetime = Field(description="Start of the present wait.")


class WaitCountOut(Out):
    """Number of waiting runs with one cause, target or tier."""

    value: str
    count: int


class WaitingRunPage(Out):
    """Page of waiting runs, longest wait first."""

    items: list[WaitingRunOut]
    next_cursor: str | None
    count: int = Field(description="Number of matching runs on all pages.")
    complete: bool = Field(description="Whether all runs were read; see `countLimit`.")
    causes: list[WaitCountOut] = Field(description="Matching runs by cause, most frequent first.")
    targets: list[WaitCountOut] = Field(description=f"The {MAX_COUNTED_VALUES} most frequent targets.")
    tiers: list[WaitCountOut]
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def index(call: Call) -> ApiResponse:
    """GET /runs/waiting"""
    query = call.query_as(WaitingRunQuery)
    pager = Pager(call, "waiting")
    if not_due := [cause for cause in query.cause if cause not in WAIT_TITLES]:
        detail = f"runs with the cause {not_due[0].value!r} are not due, so this list omits them"
        raise invalid("?cause", "cause_not_due", detail, "list the runs with the status `scheduled`")
    after = pager.position(datetime, datetime, UUID)
    job_filter = query.job_filter(call.namespace)
    result = waiting_search.search(
        call.settings.shards, job_filter, limit=query.count_limit, tiers=query.tier, target=query.target
    )
    incomplete = check_complete(result.missing, partial=query.partial)
    state = WaitState(call.settings, waiting_search.in_transaction)
    matches = [(run, state.cause_of(run)) for run in result.runs]
    if query.cause:
        matches = [(run, cause) for run, cause in matches if cause in query.cause]
    return pager.respond(
        WaitingRunPage,
        [(run, cause) for run, cause in matches if after is None or waiting_search.position(run) > after],
        lambda match: _view(*match),
        lambda match: waiting_search.position(match[0]),
        count=len(matches),
        complete=result.complete,
        causes=_counts(cause for _, cause in matches),
        targets=_counts(run.target for run, _ in matches),
        tiers=_counts(run.tier for run, _ in matches),
        **incomplete,
    )


def _view(run: WaitingRun, cause: WaitCode) -> Json:
    return serialize(WaitingRunOut, run, cause=cause, title=WAIT_TITLES[cause], **key_fields(run.key))


def _counts(values: Iterable[str]) -> list[Json]:
    most_common = Counter(values).most_common(MAX_COUNTED_VALUES)
    return [serialize(WaitCountOut, value=value, count=count) for value, count in most_common]


OPERATIONS = (
    Operation(
        "listWaitingRuns",
        "GET",
        "/runs/waiting",
        index,
        "List the runs that are due and have not begun, longest wait first",
        tag="runs",
        query=WaitingRunQuery,
        response=WaitingRunPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
)
