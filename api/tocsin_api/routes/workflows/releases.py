"""Releases of workflow code over HTTP: list and activate them, and check and move live workflows."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from datetime import datetime
from functools import partial
from operator import attrgetter
from typing import Any

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, parse_run_id
from tocsin.model.access import Scope
from tocsin.model.duration import Document, Whole
from tocsin.model.release import REFRESH_SECONDS, Release, Releases
from tocsin.model.responses import Out
from tocsin.store.cluster import releases
from tocsin.store.shards import Shard, spares, transactions
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.shards.merged_lists import newest_first
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows import live_histories, pins, release_needs
from tocsin.store.workflows.release_needs import Need
from tocsin_api.http.bodies import ReasonBody
from tocsin_api.http.pagination import Cursor, Limit, Pager, check_complete
from tocsin_api.http.query import Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, Json, as_json, invalid, serialize
from tocsin_api.routes.workflows.workflow_actions import HistoryEvent


class ReleaseOut(Out):
    """Release that is current, has workers, or is needed."""

    name: str
    current: bool = Field(description="Whether new workflows begin on it.")
    upcoming: bool = Field(description="Whether it is newer than the current one, and was never activated.")
    pools: list[str]
    teams: list[str] = Field(description="Teams that its workers serve (TOCSIN_TEAMS); empty or `*`: all.")
    workers: int = Field(description="Workers in service.")
    workflows: int = Field(
        description="Live workflows that are assigned to it; for an operator, of all teams."
    )
    can_stop: bool = Field(description="Whether its workers can be stopped.")
    needed_for: list[str] = Field(description="Descriptions of the work that needs it, unless it is current.")
    activated_at: datetime | None


class ReleasePage(Out):
    """Releases, the current ones first."""

    items: list[ReleaseOut]


class HistoriesQuery(Query):
    """Position in the list of live workflows."""

    limit: Limit
    cursor: Cursor


class LiveHistoryOut(Out):
    """Live workflow with its current chapter."""

    run_id: str
    workflow_id: str
    workflow: str | None = Field(
        description="Function that its job names; the first event has the one in use."
    )
    pool: str
    release: str | None
    events: list[HistoryEvent]
    arguments: dict[str, Any] | None = Field(description="`args` and `kwargs`, if it has no events yet.")
    has_more: bool = Field(description="Whether GET /workflows/{runId}/history has further events.")


class LiveHistoryPage(Out):
    """Page of live workflows, newest first."""

    items: list[LiveHistoryOut]
    next_cursor: str | None
    total: int | None = Field(None, description="Only on the first page: number of all live workflows.")


class MoveWorkflowsBody(Document):
    """Workflows whose histories fit a release."""

    runs: dict[str, Whole] = Field(
        max_length=1000, description="Number of the last checked event, by run ID."
    )


class MovedWorkflowsOut(Out):
    """Result of a move."""

    moved: list[str] = Field(
        description="Without workflows that have ended, continued, or are being executed."
    )
    pools: list[str] = Field(description="Pools of the release; workflows of other pools are not moved.")
    sources: list[str] = Field(
        description="`module:digest` of the modules that define its workflows and activities."
    )


def _registered(call: Call) -> Releases:
    return call.first_shard(lambda conn: releases.read(driver(conn)))


def _release(call: Call, registered: Releases) -> Release:
    """Return the release that the path names. Raises NotFoundError, also for one of other teams."""
    name = call.path["release_name"]
    release = registered.get(name)
    if release is None or not (call.namespace in release.teams or call.principal.may(Scope.CLUSTER)):
        raise NotFoundError(
            f"release {name[:80]!r} not found: no worker of this team was started with this TOCSIN_RELEASE"
        )
    return release


def _check_served(release: Release) -> None:
    if not release.workers:
        fix = f"first start a worker with TOCSIN_RELEASE={release.name}"
        raise ConflictError(
            f"release {release.name} has no worker in service", code="release_unserved", fix=fix
        )


def _check_may_activate(call: Call, release: Release) -> None:
    if release.teams.names != {call.namespace} and not call.principal.may(Scope.CLUSTER):
        raise ApiError(
            "forbidden",
            f"release {release.name} also serves other teams than {call.namespace}",
            fix=f"start its workers with TOCSIN_TEAMS={call.namespace}, or ask an admin of {call.settings.operators}",
        )


def index(call: Call) -> ApiResponse:
    """GET /releases: a team sees those whose workers name it."""
    registered, workers = call.first_shard(
        lambda conn: (releases.read(driver(conn)), releases.workers(driver(conn)))
    )
    team = None if call.principal.may(Scope.CLUSTER) else call.namespace
    names = [release.name for release in registered.ranked if team is None or team in release.teams.names]
    needs: list[Need] = []
    for shard in spares.without_empty(call.settings.shards) if names else ():
        needs += transactions.run(
            shard, lambda conn: release_needs.of_shard(driver(conn), registered, workers)
        )
    by_release: dict[str, list[Need]] = {name: [] for name in names}
    for need in release_needs.total(needs):
        # The retention may have removed a release that workflows still need.
        if need.release in by_release or (team in (None, need.team) and not registered.get(need.release)):
            by_release.setdefault(need.release, []).append(need)
    views = [_release_view(name, registered, needs, team) for name, needs in by_release.items()]
    items = [view for view in views if view["current"] or view["workers"] or view["neededFor"]]
    return as_json(serialize(ReleasePage, items=sorted(items, key=lambda item: not item["current"])))


def _release_view(name: str, registered: Releases, needs: list[Need], team: str | None) -> Json:
    release = registered.get(name)
    is_current = release is not None and registered.is_current(release)
    is_upcoming = release is not None and registered.is_upcoming(release)
    visible = [need for need in needs if team is None or need.team in (None, team)]
    descriptions = [*sorted(map(str, visible)), *(["work of other teams"] if visible != needs else [])]
    return serialize(
        ReleaseOut,
        name=name,
        current=is_current,
        upcoming=is_upcoming,
        pools=sorted(release.pools) if release else [],
        teams=sorted(release.teams.names) if release else [],
        workers=release.workers if release else 0,
        activated_at=release and release.activated_at,
        workflows=sum(need.total for need in visible if need.kind == "workflows"),
        can_stop=not (is_current or is_upcoming or needs),
        needed_for=[] if is_current else descriptions,
    )


async def activate(call: Call) -> ApiResponse:
    """POST /releases/{releaseName}/activate: returns when all workers follow the change."""

    def make_current() -> list[str]:
        release = _release(call, registered := _registered(call))
        _check_may_activate(call, release)
        _check_served(release)
        call.first_shard(lambda conn: releases.activate(driver(conn), release.name))
        call.record_change()
        return [other.name for other in registered.related(release) if other is not release]

    def free_on_days(conn: Connection, days: Days) -> None:
        pins.free_unbegun(driver(conn), replaced, days)

    def free_unbegun() -> ApiResponse:
        for shard in spares.without_empty(call.settings.shards):
            for days in transactions.run(shard, lambda conn: pins.unbegun_days(driver(conn), replaced)):
                transactions.run(shard, partial(free_on_days, days=days))
        return index(call)

    replaced = await call.runtime.in_thread(make_current)
    await asyncio.sleep(2 * REFRESH_SECONDS)
    return await call.runtime.in_thread(free_unbegun)


def histories(call: Call) -> ApiResponse:
    """GET /workflow-histories"""
    pager, shards, position = Pager(call, "histories"), call.settings.shards, attrgetter("created_at", "key")
    before = pager.position(datetime, RunKey)
    workflows, missing = newest_first(
        shards,
        lambda conn, held: live_histories.page(driver(conn), call.namespace, held, before, pager.size),
        lambda workflow: (workflow.created_at, str(workflow.key)),
        pager.size,
    )
    check_complete(missing, partial=False)
    if before is not None:
        return pager.respond(LiveHistoryPage, workflows, _history_view, position)
    counts, _ = newest_first(
        shards,
        lambda conn, held: [live_histories.count(driver(conn), call.namespace, held)],
        int,
        len(shards.shards),
    )
    return pager.respond(LiveHistoryPage, workflows, _history_view, position, total=sum(counts))


def _history_view(workflow: live_histories.LiveHistory) -> Json:
    events = [serialize(HistoryEvent, event, number=number) for number, event in workflow.events]
    return serialize(LiveHistoryOut, workflow, run_id=str(workflow.key), events=events)


def move(call: Call) -> ApiResponse:
    """POST /releases/{releaseName}/workflows"""
    _check_served(release := _release(call, _registered(call)))
    by_shard: dict[Shard, dict[RunKey, int]] = defaultdict(dict)
    for run_id, last_event in call.body.runs.items():
        if (key := parse_run_id(run_id)) is None:
            fix = "use the runId of GET /workflow-histories"
            raise invalid("#/runs", "run_id", f"{run_id[:80]!r} is not a valid run ID", fix)
        by_shard[call.settings.shards.shard_of(key.partition)][key] = last_event

    def work(conn: Connection, checked: dict[RunKey, int]) -> list[RunKey]:
        return pins.move(driver(conn), call.namespace, release, checked)

    moved = [
        str(key)
        for checked in by_shard.values()
        for group in groups(list(checked.items()), lambda item: item[0])
        for key in call.audited(group[0][0].partition, partial(work, checked=dict(group)))
    ]
    return as_json(
        serialize(
            MovedWorkflowsOut, moved=moved, pools=sorted(release.pools), sources=sorted(release.sources)
        )
    )


OPERATIONS = (
    Operation(
        "listReleases",
        "GET",
        "/releases",
        index,
        "List releases with their workers and live workflows",
        tag="workflows",
        response=ReleasePage,
    ),
    Operation(
        "activateRelease",
        "POST",
        "/releases/{release_name}/activate",
        activate,
        "Make a release the current one",
        tag="workflows",
        request=ReasonBody,
        response=ReleasePage,
        problems=("not_found", "release_unserved"),
    ),
    Operation(
        "moveWorkflows",
        "POST",
        "/releases/{release_name}/workflows",
        move,
        "Move live workflows to a release",
        tag="workflows",
        request=MoveWorkflowsBody,
        response=MovedWorkflowsOut,
        problems=("not_found", "release_unserved"),
    ),
    Operation(
        "listLiveHistories",
        "GET",
        "/workflow-histories",
        histories,
        "List the histories of all live workflows",
        tag="workflows",
        query=HistoriesQuery,
        response=LiveHistoryPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
)
