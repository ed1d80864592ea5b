"""Problem types and health checks over HTTP.

`/readyz` queries the shards concurrently and for TIMEOUT seconds at most, so a shard that hangs does not make the
process look unavailable for the others. Concurrent probes share one query for each shard.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Literal
from urllib.parse import urlsplit

from pydantic import Field

from tocsin.errors import ShardUnavailableError
from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin.store.schema import revisions
from tocsin.store.shards import Shard, ShardMap, transactions
from tocsin_api.http.long_poll import SHUTTING_DOWN
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.problem_types import TYPES

TIMEOUT = 2.0  # seconds
_MAX_SHARDS = 1024  # threads are started only when needed
_threads = ThreadPoolExecutor(_MAX_SHARDS, "readiness")
_lock = threading.Lock()
_checks: dict[Shard, Future[str | None]] = {}
# The other processes of `tocsin serve`, with the URLs of their endpoints.
PARTS: dict[str, str] = {}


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
    partitions should keep receiving requests. Under `tocsin serve`, it is also 503 unless the other processes are
    ready.
    """
    if SHUTTING_DOWN.is_set():
        return as_json(
            serialize(HealthOut, status="unavailable", problems=["the process is shutting down"]), 503
        )
    problems, serving = check_shards(call.settings.shards)
    if of_parts := [problem for lines in _threads.map(_problems_of_part, PARTS) for problem in lines]:
        problems = [*problems, *of_parts]
        serving = False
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
        "explainProblem",
        "GET",
        "/problems/{code}",
        explain,
        "Describe a problem type",
        tag="server",
        problems=("not_found",),
        needs=Scope.PUBLIC,
    ),
    Operation(
        "health",
        "GET",
        "/healthz",
        health,
        "Check that the process responds",
        tag="server",
        response=HealthOut,
        needs=Scope.PUBLIC,
    ),
    Operation(
        "ready",
        "GET",
        "/readyz",
        ready,
        "Check that the shards respond",
        tag="server",
        response=HealthOut,
        needs=Scope.PUBLIC,
    ),
)


def check_shards(shards: ShardMap) -> tuple[list[str], bool]:
    """Return the problems of the shards, and whether any shard with partitions works."""
    with _lock:
        for shard in shards.shards:
            if shard not in _checks or _checks[shard].done():
                _checks[shard] = _threads.submit(_problem_of, shard)
        checks = {shard: _checks[shard] for shard in shards.shards}
    wait(checks.values(), TIMEOUT)
    problems = []
    serving = False
    for shard, check in checks.items():
        if not check.done():
            problems.append(f"shard {shard.name} has not responded within {TIMEOUT:g} s")
        elif problem := check.result():
            problems.append(problem)
        else:
            serving |= bool(shards.partitions_of(shard))
    return problems, serving


def _problem_of(shard: Shard) -> str | None:
    try:
        revision = transactions.run(shard, revisions.current)
    except ShardUnavailableError as error:
        return str(error)
    except revisions.ForeignDatabaseError as error:
        return f"shard {shard.name}: {error}; {error.fix}"
    # A newer schema works: an upgrade migrates the databases before it replaces the processes.
    if revision is None or revision < revisions.head():
        return f"shard {shard.name} has schema {revision or 'none'}, not {revisions.head()}: run tocsin db upgrade"
    return None


def hung_parts() -> list[str]:
    """Return the problems of the other processes of `tocsin serve` that only a restart can end."""
    return [
        line for lines in _threads.map(partial(_problems_of_part, path="/livez"), PARTS) for line in lines
    ]


def _problems_of_part(name: str, path: str = "/readyz") -> list[str]:
    with closing(HTTPConnection(urlsplit(PARTS[name]).netloc, timeout=TIMEOUT)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            lines = [] if response.status == HTTPStatus.OK else response.read().decode().splitlines()
        except (OSError, HTTPException) as error:
            is_restarting = path == "/livez" and isinstance(error, ConnectionError)
            lines = [] if is_restarting else ["the process does not respond"]
    return [f"{name}: {line}" for line in lines]
