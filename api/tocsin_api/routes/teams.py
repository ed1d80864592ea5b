"""Teams over HTTP, each with the numbers of its runs and workflows that need attention."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from pydantic import Field
from sqlalchemy import Connection

from tocsin.ids import PARTITIONS
from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin.store.cluster import teams
from tocsin.store.run_sql import stuck
from tocsin.store.runs import summary, waiting
from tocsin.store.shards.merged_lists import newest_first
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.workflows import waits
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.query import Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize
from tocsin_api.routes.waits import PATIENCE


class TeamsQuery(Query):
    """Options of the list of teams."""

    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class TeamOut(Out):
    """Team that has jobs or workflows."""

    name: str
    needs_attention: bool = Field(description="Whether `failed`, `stuck` or `delayed` is not zero.")
    failed: int = Field(description="Failed runs that were neither retried nor dismissed.")
    stuck: int = Field(description="Live workflows that have a `problem`.")
    delayed: int = Field(description="Runs that were due more than a minute ago and have not started.")
    waiting: int = Field(description="All waiting runs, as in `GET /runs/waiting`.")


class TeamPage(Out):
    """Teams with a problem first, then by name."""

    items: list[TeamOut]
    complete: bool = Field(description="False if a shard has too many runs to count all of them.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


class _ShardCounts(NamedTuple):
    names: list[str]
    failed: Counter[str]
    stuck: Counter[str]
    delayed: Counter[str]
    waiting: Counter[str]
    is_complete: bool


def index(call: Call) -> ApiResponse:
    """GET /teams"""
    shards = call.settings.shards
    served = waits.served_queues(shards)

    def read(conn: Connection, partitions: list[int] | None) -> list[_ShardCounts]:
        delayed = summary.delayed_by_team(conn, partitions, database_now(conn) - PATIENCE)
        waiting_runs = Counter(
            run.team for run in waiting.of_shard(driver(conn), partitions or range(PARTITIONS))
        )
        failed, has_all_failures = teams.failures(driver(conn), partitions or range(PARTITIONS))
        workflows = teams.stuck_workflows(driver(conn), partitions or range(PARTITIONS), served)
        is_complete = (
            has_all_failures
            and workflows.total() < teams.MAX_COUNTED_RUNS
            and delayed.total() < summary.MAX_COUNTED_RUNS
            and waiting_runs.total() < waiting.MAX_COUNTED_RUNS
            and stuck.reads_all_queued_runs(driver(conn))
        )
        return [
            _ShardCounts(teams.names(driver(conn)), failed, workflows, delayed, waiting_runs, is_complete)
        ]

    parts, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    incomplete = check_complete(missing, partial=call.query_as(TeamsQuery).partial)
    totals = {
        field: sum((getattr(part, field) for part in parts), Counter[str]())
        for field in ("failed", "stuck", "delayed", "waiting")
    }
    troubled = {*totals["failed"], *totals["stuck"], *totals["delayed"]}
    healthy_teams = {name for part in parts for name in part.names} - troubled
    items = [
        serialize(
            TeamOut,
            name=name,
            needs_attention=name in troubled,
            **{field: counts[name] for field, counts in totals.items()},
        )
        for name in (*sorted(troubled), *sorted(healthy_teams))
    ]
    is_complete = all(part.is_complete for part in parts)
    return as_json(serialize(TeamPage, items=items, complete=is_complete, **incomplete))


OPERATIONS = (
    Operation(
        "listTeams",
        "GET",
        "/teams",
        index,
        "List teams with their failed, stuck and delayed work",
        tag="server",
        query=TeamsQuery,
        response=TeamPage,
        needs=Scope.ALL_TEAMS,
    ),
)
