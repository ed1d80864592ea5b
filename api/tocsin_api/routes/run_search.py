"""Search over the runs of all jobs of a team, and events for their state changes.

Events stay a second behind the oldest open transaction that changes runs, so a timestamp is sufficient to resume
from. If a run changes several times between two polls, only its last state is returned.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated

from pydantic import Field

from tocsin.clock import EPOCH, from_micros, to_micros
from tocsin.ids import RunKey
from tocsin.model.responses import Out
from tocsin.model.status import LIVE, Reason, RunOrigin, RunStatus
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import open_writes, recent, search
from tocsin.store.runs.causes import MAX_CAUSE
from tocsin.store.runs.reading import RunFilter
from tocsin.store.runs.search import ChangedRun
from tocsin.store.shards import ShardMap
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.pagination import MAX_LIMIT, Cursor, Limit, Pager, check_complete, labels_of
from tocsin_api.http.query import MAX_WAIT, CommaList, Flag, Kinds, Query, QueryInstant, Seconds
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, Json, encode, invalid, serialize
from tocsin_api.http.streams import as_events
from tocsin_api.routes import run_event_feed
from tocsin_api.routes.runs import RunPage, key_fields, run_view

DAY = timedelta(days=1)
LAG = timedelta(seconds=1)  # for the clocks of shards, and a time that is read before its transaction writes
CAUSE = "Runs with this cause, as `GET /runs/summary?by=cause` returns it: `http_status api.example.com 503`."
MAX_EVENT_AGE = timedelta(hours=1)  # events are available for this long


class JobFilters(Query):
    """Filters of the jobs of runs."""

    name: str | None = Field(
        None,
        max_length=128,
        description="Runs of jobs with this name; `*` matches any text, and `*text*` ignores case.",
    )
    owner: str | None = Field(None, max_length=128, description="Runs of jobs with this owner.")
    label: list[str] = Field(
        default_factory=list,
        max_length=16,
        description="Runs of jobs with this label, as `key=value`; repeat the parameter to require several labels.",
    )
    kind: Kinds = Field(
        default_factory=list,
        description="Comma-separated list of kinds of task, such as `http,celery`.",
    )

    def job_filter(self, namespace: str) -> JobFilter:
        """Return the filter of jobs for the store."""
        labels = labels_of(self.label)
        return JobFilter(
            namespace=namespace, name=self.name, owner=self.owner, kinds=tuple(self.kind), labels=labels
        )


class RunFilters(JobFilters):
    """Filters of runs; runs must match all of them."""

    status: Annotated[list[RunStatus], CommaList] = Field(
        default_factory=list, description="Comma-separated list of statuses."
    )
    origin: Annotated[list[RunOrigin], CommaList] = Field(
        default_factory=list, description="Comma-separated list of origins."
    )
    reason: Annotated[list[Reason], CommaList] = Field(
        default_factory=list, description="Comma-separated list of reasons, such as `timeout,http_status`."
    )
    cause: str | None = Field(None, max_length=MAX_CAUSE, description=CAUSE)
    unresolved: Flag = Field(False, description="Only failed runs that were neither retried nor dismissed.")
    in_progress: Flag | None = Field(
        None,
        description="Only runs that have not ended. true: those that are executed, and workflows that have started; "
        "false: the others.",
    )
    from_: QueryInstant | None = Field(
        None,
        alias="from",
        description="Scheduled at or after this time; default: a day before `to` or now, whichever is earlier. "
        "Unresolved failures, and runs that have not ended, are selected however old they are.",
    )
    to: QueryInstant | None = Field(None, description="Scheduled before this time.")

    def run_filter(self, call: Call) -> RunFilter:
        """Return the filter of runs for the store. Raises InvalidError."""
        statuses = tuple(self.status)
        if self.unresolved:
            if set(statuses) - {RunStatus.FAILED}:
                fix = "omit `status`, or set it to `failed`"
                raise invalid("?status", "unresolved_status", "only failed runs can be unresolved", fix)
            statuses = (RunStatus.FAILED,)
        if self.in_progress is not None:
            if self.unresolved or not LIVE.issuperset(statuses):
                fix = "omit `inProgress` to select runs that have ended"
                raise invalid("?inProgress", "ended_status", "a run that has ended is never in progress", fix)
            statuses = statuses or tuple(sorted(LIVE))
        start = self.from_
        if start is None and not self.unresolved and not (statuses and LIVE.issuperset(statuses)):
            now = call.first_shard(database_now)
            start = max(min(self.to or now, now), EPOCH) - DAY
        return RunFilter(
            statuses=statuses,
            origins=tuple(self.origin),
            reasons=tuple(self.reason),
            start=start,
            before=self.to,
            cause=self.cause,
            is_unresolved=self.unresolved,
            in_progress=self.in_progress,
        )


class RunSearchQuery(RunFilters):
    """Filters of runs, and a page of the list."""

    partial: Flag = Field(
        False, description="Return a partial list if shards are unreachable, and name these shards."
    )
    limit: Limit
    cursor: Cursor


class StreamQuery(JobFilters):
    """Filters and start position of events."""

    after: str | None = Field(
        None,
        max_length=20,
        description="Position to continue from: `next` of the previous response, or the ID of an event.",
    )


class EventQuery(StreamQuery):
    """Filters and start position of events, with long polling."""

    wait_sec: Seconds = Field(
        0, ge=0, le=MAX_WAIT, description="Maximum number of seconds to wait for an event."
    )


class FoundPage(RunPage):
    """Page of runs of several jobs."""

    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


class EventOut(Out):
    """State change of a run."""

    id: str = Field(description="Position of the event, for the parameter `after`.")
    at: datetime
    run_id: str
    job_id: str
    job_name: str
    nominal_time: datetime
    status: RunStatus
    attempt: int
    reason: str | None


class EventPage(Out):
    """Events in chronological order."""

    items: list[EventOut]
    next: str = Field(description="Value of `after` for the next request.")


def runs(call: Call) -> ApiResponse:
    """GET /runs"""
    query = call.query_as(RunSearchQuery)
    pager = Pager(call, "runs")
    job_filter = query.job_filter(call.namespace)
    after = pager.position(RunKey)
    matches, missing = recent.newest(
        call.settings.shards, job_filter, query.run_filter(call), after, pager.size
    )
    incomplete = check_complete(missing, partial=query.partial)
    return pager.respond(FoundPage, matches, run_view, lambda run: run.key, **incomplete)


def events(call: Call) -> ApiResponse:
    """GET /events: returns the events since `after`; the dispatcher polls it until there are any."""
    changes, now = _changes_since(call, call.query_as(EventQuery).after)
    page = serialize(EventPage, items=[_view(change) for change in changes], next=str(to_micros(now)))
    return ApiResponse(body=encode(page), final=bool(changes))


def follow(call: Call) -> ApiResponse:
    """GET /events/stream: returns the events since `call.position`; the dispatcher polls it."""
    position = call.position or call.headers.get("last-event-id") or call.query_as(StreamQuery).after
    changes, next_position = _changes_from_feed(call, position)
    return as_events(
        call, [("run", str(to_micros(change.at)), _view(change)) for change in changes], next_position
    )


def reader(shards: ShardMap, job_filter: JobFilter) -> run_event_feed.Read:
    """Return the function that reads the changes of a period for a feed."""

    def read(since: datetime, until: datetime) -> run_event_feed.Span:
        changes, missing = search.changed(shards, job_filter, since, until, MAX_LIMIT)
        check_complete(missing)
        return run_event_feed.Span(changes[::-1], complete=len(changes) < MAX_LIMIT)

    return read


def _changes_from_feed(call: Call, after: str | None) -> tuple[list[ChangedRun], str]:
    """Return the changes after a position from the shared feed, and the next position."""
    shards = call.settings.shards
    job_filter = call.query_as(StreamQuery).job_filter(call.namespace)
    team = JobFilter(namespace=call.namespace)
    feed = run_event_feed.feed_of(call.settings.database_url, repr(team))
    if feed.slow and job_filter != team:
        feed = run_event_feed.feed_of(call.settings.database_url, repr(job_filter))
        team = job_filter
    since = _instant(after) if after else None
    feed.renew(lambda: _complete_until(call, call.first_shard(database_now)), reader(shards, team))
    state = feed.state
    if state.end == EPOCH:  # the feed has not begun
        return [], after or str(to_micros(call.first_shard(database_now) - LAG))
    if since is None or since >= state.end:
        return [], str(to_micros(max(since or state.end, state.end)))
    if since >= state.start:
        return run_event_feed.matching(state, since, job_filter), str(to_micros(state.end))
    changes, _ = reader(shards, job_filter)(max(since, state.end - MAX_EVENT_AGE), state.end)
    return changes, str(to_micros(state.end))


def _changes_since(call: Call, after: str | None) -> tuple[list[ChangedRun], datetime]:
    """Return the changes after a position, and the position up to which they are complete."""
    now = call.first_shard(database_now)
    since = now - LAG if after is None else max(_instant(after), now - MAX_EVENT_AGE)
    if now - since < 2 * LAG:  # query at most once per second, regardless of the polling rate
        return [], since
    if (until := _complete_until(call, now)) is None or until <= since:
        return [], since
    job_filter = call.query_as(EventQuery).job_filter(call.namespace)
    changes, missing = search.changed(call.settings.shards, job_filter, since, until, MAX_LIMIT)
    check_complete(missing)
    return changes[::-1], until


def _complete_until(call: Call, now: datetime) -> datetime | None:
    """Return the time up to which all changes are committed; None if that is not known yet."""
    age = open_writes.oldest_age(call.settings.shards)
    return None if age is None else now - age - LAG


def _instant(text: str) -> datetime:
    if not text.isdecimal() or len(text) > 17:
        raise ApiError(
            "bad_cursor", "this is not a valid event position", fix="use `next`, or the id of an event"
        )
    return from_micros(int(text))


def _view(change: ChangedRun) -> Json:
    run = change.run
    return serialize(
        EventOut,
        run.row,
        id=str(to_micros(change.at)),
        at=change.at,
        job_name=run.job_name,
        **key_fields(run.key),
    )


OPERATIONS = (
    Operation(
        "searchRuns",
        "GET",
        "/runs",
        runs,
        "Search the runs of all jobs, newest first",
        tag="runs",
        query=RunSearchQuery,
        response=FoundPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
    Operation(
        "readEvents",
        "GET",
        "/events",
        events,
        "List state changes of runs since `after`",
        tag="runs",
        query=EventQuery,
        response=EventPage,
        problems=("bad_cursor",),
        waits=True,
    ),
    Operation(
        "followEvents",
        "GET",
        "/events/stream",
        follow,
        "Stream state changes of runs as server-sent events or NDJSON",
        tag="runs",
        query=StreamQuery,
        problems=("bad_cursor",),
        streams=True,
    ),
)
