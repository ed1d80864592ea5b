"""Processes over HTTP: list, cordon and drain workers, and list nodes."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any

from pydantic import BaseModel, Field
from sqlalchemy import Connection, func, select, update

from tocsin.config.queues import parse_queue
from tocsin.errors import NotFoundError
from tocsin.ids import PARTITIONS
from tocsin.model.access import Scope
from tocsin.model.duration import Document
from tocsin.model.responses import Out
from tocsin.model.status import Duty
from tocsin.store.cluster.workers import MAX_SLOT_HOLDERS, read_slot_holders
from tocsin.store.runs import wait_causes
from tocsin.store.schema.tables import partitions, workers
from tocsin.store.shards.merged_lists import newest_first
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize


class DutyBody(Document):
    """Requested state of a worker."""

    duty: Duty


class SlotHolderOut(Out):
    """Target whose runs occupy slots of a worker."""

    target: str = Field(description="Host, image, function or activity; for a command, its job.")
    team: str
    slots: int


class WorkerOut(Out):
    """Live worker process."""

    worker_id: str
    tiers: list[str]
    pools: list[str] = Field(description="Empty for workers of releases that do not report them.")
    teams: list[str] = Field(description="Teams that it serves (TOCSIN_TEAMS); empty or `*`: all.")
    release: str | None = Field(description="Release of its workflows (TOCSIN_RELEASE).")
    duty: Duty = Field(
        description="`serving`; `cordoned`: accepts no new runs; `draining`: also exits after its last run."
    )
    slots: int = Field(description="Maximum number of concurrent runs.")
    running: int = Field(
        description="Runs in progress. Can exceed `slots`, since a result that waits to be stored may use no slot."
    )
    slot_holders: list[SlotHolderOut] = Field(description="Targets with the most slots, the largest first.")
    hosts_down: list[str] = Field(description="Hosts to which the last five connections have failed.")
    version: str | None = Field(
        description="Version of tocsin; null for workers of releases that do not report it."
    )
    started_at: datetime


class WorkerPage(BaseModel):
    """All workers, oldest first."""

    items: list[WorkerOut]


class NodeOut(Out):
    """Scheduler process that owns partitions."""

    node_id: str
    version: str | None = Field(
        description="Version of tocsin; null for nodes of releases that do not report it."
    )
    live: bool = Field(description="False if its lease has expired; always true with ZooKeeper.")
    partitions: int = Field(description="Number of partitions that it fires.")
    since: datetime | None = Field(description="When it took the first of them.")


class NodePage(Out):
    """Nodes by ID."""

    items: list[NodeOut]
    incomplete: dict[str, str] = Field(description="Unreachable shards, with the error of each.")


def index(call: Call) -> ApiResponse:
    """GET /workers: workers register in the first shard."""
    statement = (
        select(workers)
        .where(workers.c.expires_at > func.clock_timestamp())
        .order_by(workers.c.started_at, workers.c.worker_id)
    )
    rows = call.first_shard(lambda conn: conn.execute(statement).all())
    return as_json(serialize(WorkerPage, items=[_view(row) for row in rows]))


def _view(row: Any) -> Json:
    pools = {parse_queue(queue)[1].partition("@")[0] for queue in row.queues or ()}
    holders = sorted(read_slot_holders([row.slot_holders]), key=lambda holder: -holder.slots)
    return serialize(
        WorkerOut,
        row,
        pools=sorted(pools),
        teams=row.teams or [],
        slot_holders=[serialize(SlotHolderOut, holder) for holder in holders[:MAX_SLOT_HOLDERS]],
    )


def list_nodes(call: Call) -> ApiResponse:
    """GET /nodes: the owners of partitions are known with every coordinator. Cost: 1,024 rows of each shard."""
    report = partitions.c.owner_report
    # An older node leaves the report of its predecessor, which has another name.
    version = func.max(report["version"].astext).filter(report["node"].astext == partitions.c.owner)
    owners = select(partitions.c.owner, version, func.count(), func.min(partitions.c.taken_at))
    owners = owners.where(partitions.c.owner.is_not(None)).group_by(partitions.c.owner)

    def read(conn: Connection, held: list[int] | None) -> list[Any]:
        return list(conn.execute(owners.where(partitions.c.partition_id.in_(held)) if held else owners))

    rows, missing = newest_first(call.settings.shards, read, lambda _: 0, PARTITIONS)
    items = []
    for node, group in groupby(sorted(rows, key=itemgetter(0)), itemgetter(0)):
        _, versions, counts, times = zip(*group, strict=True)
        is_live = call.first_shard(partial(wait_causes.is_live, node=node))
        fields = {"partitions": sum(counts), "since": min(filter(None, times), default=None)}
        items.append(serialize(NodeOut, node_id=node, version=versions[0], live=is_live, **fields))
    return as_json(serialize(NodePage, items=items, **check_complete(missing, partial=True)))


def put_duty(call: Call) -> ApiResponse:
    """PUT /workers/{workerId}/duty: the worker applies the new state at its next heartbeat."""
    worker_id = call.path["worker_id"]
    statement = (
        update(workers)
        .where(workers.c.worker_id == worker_id, workers.c.expires_at > func.clock_timestamp())
        .values(duty=call.body.duty)
        .returning(workers)
    )
    row = call.first_shard(lambda conn: conn.execute(statement).one_or_none())
    if row is None:
        raise NotFoundError(f"worker {worker_id[:80]!r} not found")
    call.record_change()
    return as_json(_view(row))


OPERATIONS = (
    Operation(
        "listWorkers",
        "GET",
        "/workers",
        index,
        "List workers",
        tag="server",
        response=WorkerPage,
        needs=Scope.CLUSTER,
    ),
    Operation(
        "listNodes",
        "GET",
        "/nodes",
        list_nodes,
        "List nodes",
        tag="server",
        response=NodePage,
        needs=Scope.CLUSTER,
    ),
    Operation(
        "setDuty",
        "PUT",
        "/workers/{worker_id}/duty",
        put_duty,
        "Cordon, drain or uncordon a worker",
        tag="server",
        request=DutyBody,
        response=WorkerOut,
        problems=("not_found",),
        needs=Scope.CLUSTER,
    ),
)
