"""Problem types and health checks over HTTP."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin_api.http.long_poll import SHUTTING_DOWN
from tocsin_api.http.operation import Operation
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.problem_types import TYPES
from tocsin_api.routes.readiness import check_shards


class HealthOut(Out):
    """Health of the process or of its dependencies."""

    status: Literal["ok", "degraded", "unavailable"] = Field(
        description="`degraded`: some shards are unavailable."
    )
    problems: list[str] = Field(default_factory=list)


def health(call: Call) -> ApiResponse:
    """GET /healthz: succeeds while the process responds."""
    return as_json(serialize(HealthOut, status="ok", problems=[]))


def ready(call: Call) -> ApiResponse:
    """GET /readyz: checks that every shard is reachable and has this version's schema or a newer one.

    Failing shards are named. The status is 503 only if no shard works, because a process that can serve some
    partitions should keep receiving requests.
    """
    if SHUTTING_DOWN.is_set():
        return as_json(
            serialize(HealthOut, status="unavailable", problems=["the process is shutting down"]), 503
        )
    problems, serving = check_shards(call.settings.shards)
    status = "ok" if not problems else "degraded" if serving else "unavailable"
    body = serialize(HealthOut, status=status, problems=problems)
    return as_json(body) if serving else as_json(body, 503, {"retry-after": "2"})


def explain(call: Call) -> ApiResponse:
    """GET /problems/{code}: the URL in the `type` of problem documents."""
    kind = TYPES.get(call.path["code"])
    if kind is None:
        raise ApiError(
            "not_found",
            f"unknown problem type {call.path['code'][:80]!r}",
            fix="GET /docs lists all problem types",
        )
    return as_json({name: getattr(kind, name) for name in ("code", "status", "title", "meaning", "fix")})


OPERATIONS = (
    Operation(
        "explainProblem", "GET", "/problems/{code}", explain, "Describe a problem type", tag="server",
        problems=("not_found",), needs=Scope.PUBLIC,
    ),
    Operation(
        "health", "GET", "/healthz", health, "Check that the process responds", tag="server", response=HealthOut,
        needs=Scope.PUBLIC,
    ),
    Operation(
        "ready", "GET", "/readyz", ready, "Check that the shards respond", tag="server", response=HealthOut,
        needs=Scope.PUBLIC,
    ),
)  # fmt: skip
