"""Logs of runs, as a list and as a live stream of events.

A line's ID consists of its attempt and its number within the attempt, so that a client can resume a stream after the
last ID that it received (`Last-Event-ID` or `after`). The event `end` has an ID too: browsers reconnect after a
stream ends and then get a 204, which stops them. Only programs produce log lines while they run; the output of
other runs is available when they have ended.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Any

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import NotFoundError
from tocsin.model.responses import Out
from tocsin.store.runs import logs
from tocsin.store.runs.logs import Line
from tocsin.store.runs.reading import Run
from tocsin_api.http.query import MAX_INTEGER, Digits, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, Json, as_json, serialize
from tocsin_api.http.streams import Event, accepts_ndjson, as_events

_END = "end"  # suffix of the last line's ID after the end of the stream
_LINE_ID = re.compile(r"(\d{1,9})\.(\d{1,9})")


class LogQuery(Query):
    """Filters of log lines."""

    attempt: Annotated[int, Field(ge=1, le=MAX_INTEGER), Digits] | None = Field(
        None, description="Only lines of this attempt."
    )
    after: str | None = Field(None, description="ID of the last received line; later lines are returned.")


class LineOut(Out):
    """Log line of a run."""

    id: str = Field(description="Position of the line, for the parameter `after`.")
    attempt: int
    line: int = Field(
        description="Line number within the attempt. Gaps in the numbers mean that lines were dropped."
    )
    time: str | None = Field(
        description="Time at which the container engine received the line; null for output without line times."
    )
    stream: str = Field(
        description="`stdout`, `stderr`, `output`, or `tocsin` for messages of tocsin itself."
    )
    text: str


class LinePage(Out):
    """Page of log lines in chronological order."""

    items: list[LineOut]
    final: bool = Field(description="Whether the run has ended and has no further lines.")


def read(call: Call) -> ApiResponse:
    """GET /runs/{runId}/logs"""
    query = call.query_as(LogQuery)
    run, lines = _read_lines(call, _position(query.after), query.attempt)
    return as_json(serialize(LinePage, items=lines, final=run.final and not lines))


def events(call: Call) -> ApiResponse:
    """GET /runs/{runId}/events: returns the events since `call.position`; the dispatcher polls it."""
    query = call.query_as(LogQuery)
    last_id, _, previous_state = (
        call.position or call.headers.get("last-event-id") or query.after or ""
    ).partition(" ")
    run, lines = _read_lines(call, _position(last_id), query.attempt)
    row = run.row
    state = f"{row.status}/{row.attempt}/{row.progress}/{row.progress_note}"
    events_to_send: list[Event] = []
    if state != previous_state:
        data = {"status": row.status, "attempt": row.attempt, "reason": row.reason, "error": row.error}
        data |= {"progress": row.progress, "progressNote": row.progress_note}
        events_to_send.append(("run", None, data))
    events_to_send += [("line", line["id"], line) for line in lines]
    final = run.final and not lines
    if final and previous_state == _END and not accepts_ndjson(call):
        return ApiResponse(status=204, final=True)
    if final:
        events_to_send.append(("end", f"{last_id or '0.0'} {_END}", {"status": row.status}))
    return as_events(call, events_to_send, f"{lines[-1]['id'] if lines else last_id} {state}", final=final)


def _position(text: str | None) -> tuple[int, int]:
    if not text:
        return 0, 0
    match = _LINE_ID.fullmatch(text.removesuffix(f" {_END}"))
    if match is None:
        raise ApiError(
            "bad_cursor", "this is not a valid line ID", fix="use the id of the last line, or leave it out"
        )
    return int(match[1]), int(match[2])


def _read_lines(
    call: Call, last_seen: tuple[int, int], only_attempt: int | None
) -> tuple[Run, list[dict[str, Any]]]:
    """Return a run and its lines after `last_seen`, optionally of a single attempt.

    The run is read before its lines, so that all lines are complete if the run has ended.
    """
    key = call.run

    def work(conn: Connection) -> tuple[Run, list[dict[str, Any]]]:
        run = call.read_run(conn, key)
        attempt, number = last_seen
        if only_attempt is not None:
            attempt, number = only_attempt, number if attempt == only_attempt else 0
        lines = logs.after(conn, key, attempt, number, only=only_attempt is not None)
        if not lines and only_attempt is not None and run.final and only_attempt > run.row.attempt:
            raise NotFoundError(
                f"the run has no attempt {only_attempt}; its last attempt is {run.row.attempt}"
            )
        includes_last_attempt = only_attempt in (None, run.row.attempt)
        if (
            not lines
            and includes_last_attempt
            and run.final
            and run.output is not None
            and not logs.after(conn, key, 0, 0)
        ):
            lines = [(a, line) for a, line in _lines_of_output(run) if (a, line.number) > last_seen]
        return run, [_view(attempt, line) for attempt, line in lines]

    return call.transaction(key.partition, work)


def _lines_of_output(run: Run) -> Iterable[tuple[int, Line]]:
    """Return the stored output of a run without container logs, as lines."""
    assert run.output is not None
    text = bytes(run.output.content).decode("utf-8", "replace")
    return [
        (run.row.attempt, Line(n, "", "output", line)) for n, line in enumerate(text.splitlines(), start=1)
    ]


def _view(attempt: int, line: Line) -> Json:
    number = line.number
    return serialize(
        LineOut, line, id=f"{attempt}.{number}", attempt=attempt, line=number, time=line.time or None
    )


OPERATIONS = (
    Operation(
        "readLogs",
        "GET",
        "/runs/{run_id}/logs",
        read,
        "Get the log lines of a run",
        tag="runs",
        query=LogQuery,
        response=LinePage,
        problems=("not_found", "gone", "bad_cursor"),
    ),
    Operation(
        "followRun",
        "GET",
        "/runs/{run_id}/events",
        events,
        "Stream log lines and state changes of a run as server-sent events or NDJSON",
        tag="runs",
        query=LogQuery,
        problems=("not_found", "gone", "bad_cursor"),
        streams=True,
    ),
)
