"""Search of jobs over HTTP: one text for names, owners and labels, with counts, sorting and the latest runs."""

from __future__ import annotations

import re
from typing import Any
from uuid import UUID

from pydantic import Field

from tocsin.model.responses import Out
from tocsin.model.status import RunStatus
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin.store.jobs import Job, listing, search
from tocsin.store.jobs.past_runs import latest_runs
from tocsin.store.jobs.search import Order, Search, State
from tocsin_api.http.pagination import Cursor, Limit, Pager, check_complete
from tocsin_api.http.query import Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, invalid, serialize
from tocsin_api.routes.jobs import ListedJobOut, job_view, last_run_view

RECENT_RUNS = 20
MAX_TERMS = 10
_TERM = re.compile(r'(?:(owner|label|kind):)?(?:"((?:[^"]|"")*)"?|(\S+))', re.IGNORECASE)  # "" is a quote


class JobSearchQuery(Query):
    """Search text, state and order."""

    q: str = Field(
        "",
        max_length=500,
        description="Words of the name, owner, description or labels, and the filters `owner:NAME`, `label:KEY`, "
        "`label:KEY=VALUE` and `kind:KIND`. Values with spaces are in double quotes. Case is ignored.",
        examples=["close owner:billing"],
    )
    state: State = Field(
        "all", description="`failing`: jobs that have an unresolved failure and no later success."
    )
    sort: Order = Field("name", description="Order of the jobs; `next` is the next scheduled time.")
    partial: Flag = Field(
        False, description="Return a partial list if shards are unreachable, and name these shards."
    )
    limit: Limit
    cursor: Cursor


class RecentRunOut(Out):
    """Result of a run."""

    status: RunStatus
    duration_sec: float | None


class FoundJobOut(ListedJobOut):
    """Job with the results of its latest runs."""

    recent_runs: list[RecentRunOut] = Field(
        description=f"At most {RECENT_RUNS}, latest scheduled time first."
    )


class StateCountOut(Out):
    """Number of matching jobs in a state."""

    count: int
    at_least: bool = Field(description=f"Whether counting stopped at {search.MAX_MATCHES} in a shard.")


class JobSearchPage(Out):
    """Page of matching jobs."""

    items: list[FoundJobOut]
    next_cursor: str | None
    counts: dict[str, StateCountOut] = Field(
        description="By state. If too many jobs match, only `all` and the requested state are counted."
    )
    sort: Order = Field(description="Order of the list: `newest` if a team has too many jobs to sort.")
    complete: bool = Field(description="Whether the pages of this list contain all matching jobs.")
    names_only: bool = Field(
        description=f"Whether the team has more than {search.MAX_SCANNED_JOBS} jobs in a shard. Words are then "
        "searched in names only, and owners and labels must match in case."
    )
    newest_only: bool = Field(
        description=f"Whether only the newest {search.MAX_UNINDEXED_JOBS} jobs of a shard were searched, because the "
        "search has neither an owner nor a word of three characters."
    )
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def parse_search(text: str) -> Search:
    """Parse the text of a search. Raises InvalidError."""
    terms: dict[str, list[str]] = {"": [], "owner": [], "label": [], "kind": []}
    for name, quoted, plain in _TERM.findall(text):
        if quoted or plain:
            terms[name.lower()].append(quoted.replace('""', '"') or plain)
    if sum(map(len, terms.values())) > MAX_TERMS:
        raise invalid(
            "?q", "search_terms", f"the search has more than {MAX_TERMS} terms", "remove some words"
        )
    kinds = tuple(kind.lower() for kind in terms["kind"])
    if unknown := [kind for kind in kinds if kind not in JOB_KINDS]:
        raise invalid(
            "?q", "search_kind", f"unknown kind {unknown[0]!r}", f"use one of {', '.join(JOB_KINDS)}"
        )
    labels = [label.partition("=") for label in terms["label"]]
    return Search(
        words=tuple(terms[""]),
        owners=tuple(terms["owner"]),
        kinds=kinds,
        labels=tuple((key, value if equals else None) for key, equals, value in labels),
    )


def index(call: Call) -> ApiResponse:
    """GET /jobs/search"""
    query = call.query_as(JobSearchQuery)
    shards = call.settings.shards
    terms = parse_search(query.q)
    pager = Pager(call, "job-search")
    offset, before = pager.position(int, UUID) or (0, None)
    matches = search.find(shards, call.namespace, terms, query.state, query.sort)
    order = query.sort
    complete = query.state not in matches.truncated
    missing = matches.missing
    if not complete and query.state != "failing" and terms == Search():
        # Without a search, an index lists any number of jobs, but only in this order.
        paused = {"paused": True, "active": False}.get(query.state)
        job_filter = listing.JobFilter(namespace=call.namespace, paused=paused)
        rows, missing = listing.partial(shards, job_filter, before, pager.size)
        order = "newest"
        complete = True
    else:
        job_ids = [row.job_id for row in matches.rows]
        if before in job_ids:  # jobs that were added or deleted meanwhile have moved the position
            offset = job_ids.index(before) + 1
        rows = search.whole_jobs(shards, call.namespace, job_ids[offset : offset + pager.size])
    incomplete = check_complete(missing, partial=query.partial)
    runs = latest_runs(shards, [job.job_id for job in rows[: pager.limit]], RECENT_RUNS)
    counts = {
        state: serialize(StateCountOut, count=count, at_least=state in matches.truncated)
        for state, count in matches.counts.items()
    }
    return pager.respond(
        JobSearchPage,
        rows,
        lambda job: _view(job, runs.get(job.job_id, [])),
        lambda job: (offset + pager.limit - 1, job.job_id),
        counts=counts,
        sort=order,
        complete=complete and not matches.newest_only,
        names_only=matches.names_only,
        newest_only=matches.newest_only,
        **incomplete,
    )


def _view(job: Job, runs: list[Any]) -> Json:
    recent_runs = [serialize(RecentRunOut, status=run.status, duration_sec=_duration(run)) for run in runs]
    return job_view(job) | {"lastRun": last_run_view(runs[0] if runs else None), "recentRuns": recent_runs}


def _duration(run: Any) -> float | None:
    return (run.finished_at - run.started_at).total_seconds() if run.started_at and run.finished_at else None


OPERATIONS = (
    Operation(
        "searchJobs",
        "GET",
        "/jobs/search",
        index,
        "Search, count and sort jobs",
        tag="jobs",
        query=JobSearchQuery,
        response=JobSearchPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
)
