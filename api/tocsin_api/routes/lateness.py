"""Lateness of runs over HTTP: how many runs waited for their start in the last hours, and for how long."""

from __future__ import annotations

from datetime import datetime

from pydantic import Field

from tocsin.model.responses import Out
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import lateness
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.query import Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize


class LatenessQuery(Query):
    """Filters of late runs."""

    owner: str | None = Field(None, max_length=128, description="Runs of jobs with this owner.")
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class LatenessMinuteOut(Out):
    """Late runs in one minute."""

    time: datetime = Field(description="Start of the minute.")
    waiting: int = Field(description="Highest number of late runs that waited at the same time.")
    lateness_sec: int = Field(description="Longest time that one of the runs had waited.")


class LatenessPage(Out):
    """Runs that were due and had not started. Backfills, and runs that were paused or delayed, are omitted."""

    items: list[LatenessMinuteOut] = Field(
        description=f"The last {lateness.MINUTES} minutes in chronological order, including the current one."
    )
    waiting: int = Field(description="Number of runs that are late now.")
    lateness_sec: int = Field(description="Longest time that one of these runs has waited.")
    tolerance_sec: int = Field(description="Time that a run must have waited to count as late.")
    complete: bool = Field(
        description="Whether all runs were examined; otherwise the numbers are lower bounds."
    )
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def show(call: Call) -> ApiResponse:
    """GET /runs/lateness"""
    query = call.query_as(LatenessQuery)
    job_filter = JobFilter(namespace=call.namespace, owner=query.owner)
    result = lateness.measure(call.settings.shards, job_filter, call.first_shard(database_now))
    incomplete = check_complete(result.missing, partial=query.partial)
    items = [
        serialize(LatenessMinuteOut, time=time, waiting=level.waiting, lateness_sec=level.lateness)
        for time, level in result.minutes.items()
    ]
    page = serialize(
        LatenessPage,
        items=items,
        waiting=result.present.waiting,
        lateness_sec=result.present.lateness,
        tolerance_sec=lateness.TOLERANCE.seconds,
        complete=result.complete,
        **incomplete,
    )
    return as_json(page)


OPERATIONS = (
    Operation(
        "getRunLateness",
        "GET",
        "/runs/lateness",
        show,
        "Get the lateness of runs in each minute of the last hours",
        tag="runs",
        query=LatenessQuery,
        response=LatenessPage,
    ),
)
