"""Resolution of the short run IDs that the command line shows."""

from __future__ import annotations

from contextlib import suppress

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import GoneError, NotFoundError
from tocsin.model.responses import Out
from tocsin.short_run_ids import parse_short_run_id
from tocsin.store.runs import short_ids
from tocsin_api.http.query import Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize


class ShortIdQuery(Query):
    """Short ID to resolve."""

    short_id: str = Field(max_length=100, description="Short ID of a run, such as `run_7k2m9qd4ptjv80`.")


class RunIdsOut(Out):
    """Runs with a short ID."""

    run_ids: list[str] = Field(description="Full IDs: none if the run is unknown, and very rarely several.")


def matching_runs(call: Call, short_id: str) -> list[str]:
    """Return the full IDs of the caller's runs that have a short ID."""
    if (second := parse_short_run_id(short_id)) is None:
        return []

    def work(conn: Connection) -> list[str]:
        run_ids = []
        for key in short_ids.find(conn, short_id, second):
            with suppress(NotFoundError, GoneError):  # raised for the runs of other teams
                run_ids.append(str(call.read_run(conn, key).key))
        return run_ids

    return call.transaction(second.partition, work)


def resolve(call: Call) -> ApiResponse:
    """GET /runs/resolve"""
    return as_json(serialize(RunIdsOut, run_ids=matching_runs(call, call.query_as(ShortIdQuery).short_id)))


OPERATIONS = (
    Operation(
        "resolveRunId",
        "GET",
        "/runs/resolve",
        resolve,
        "Find the full ID of a run by its short ID",
        tag="runs",
        query=ShortIdQuery,
        response=RunIdsOut,
    ),
)
