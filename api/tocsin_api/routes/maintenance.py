"""Maintenance mode over HTTP: pauses all scheduling."""

from __future__ import annotations

from datetime import datetime

from pydantic import BaseModel, Field
from sqlalchemy import Connection

from tocsin.model.access import Scope
from tocsin.model.duration import Document, Flag
from tocsin.store.cluster import maintenance_mode
from tocsin.store.runs import backlog
from tocsin.store.shards import spares, transactions
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize


class MaintenanceBody(Document):
    """Desired maintenance mode."""

    on: Flag = Field(description="Whether all scheduling is paused.")
    reason: str | None = Field(
        None, max_length=1000, description="Free-text reason, shown during maintenance."
    )


class MaintenanceOut(BaseModel):
    """Current maintenance mode."""

    on: bool
    since: datetime | None
    reason: str | None
    active: int = Field(description="Number of runs that are queued or running.")


def read(call: Call) -> ApiResponse:
    """GET /maintenance"""
    maintenance = maintenance_mode.read(call.settings.shards)
    active = sum(
        transactions.run(shard, _count_active) for shard in spares.without_empty(call.settings.shards)
    )
    if maintenance is None:
        return as_json(serialize(MaintenanceOut, on=False, since=None, reason=None, active=active))
    return as_json(serialize(MaintenanceOut, maintenance, on=True, active=active))


def _count_active(conn: Connection) -> int:
    return int(conn.exec_driver_sql(backlog.ACTIVE).scalar_one())


def put(call: Call) -> ApiResponse:
    """PUT /maintenance"""
    if call.body.on:
        maintenance_mode.begin(call.settings.shards, call.body.reason)
    else:
        maintenance_mode.end(call.settings.shards)
    call.record_change()
    return read(call)


OPERATIONS = (
    Operation(
        "getMaintenance",
        "GET",
        "/maintenance",
        read,
        "Get the maintenance mode",
        tag="server",
        response=MaintenanceOut,
    ),
    Operation(
        "setMaintenance",
        "PUT",
        "/maintenance",
        put,
        "Pause or resume all scheduling",
        tag="server",
        request=MaintenanceBody,
        response=MaintenanceOut,
        needs=Scope.CLUSTER,
    ),
)
