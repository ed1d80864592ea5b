"""`tocsin serve`: the API, a node and workers under one supervisor, with the defaults of production.

The children write to the supervisor's output. Each child but the API has the endpoint of TOCSIN_METRICS, through
which the API's `/readyz` reads its state. On a signal the API stops last, because draining runs may still call it.
"""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import psycopg

from tocsin.config.queues import DATABASE
from tocsin.config.settings import Settings, parse_address
from tocsin.config.variables import read_variable
from tocsin.store.schema import revisions
from tocsin.store.shards import connect
from tocsin.store.shards.faults import remedy
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.processes import Child, command_child, supervise
from tocsin_cli.services import check_databases, revision_of, settings_or_fail

log = logging.getLogger("tocsin")
_LOOPBACK = "127.0.0.1"
_ALL_ADDRESSES = {"0.0.0.0": _LOOPBACK, "::": "::1"}


def serve(host: str, port: int, workers: int, celery_app: str, scheduler: str) -> int:
    """Run until a signal arrives, and return the exit code."""
    defaults = {"TOCSIN_BROKER_URL": DATABASE, "TOCSIN_AUTH": "token", "TOCSIN_API_URL": _url(host, port)}
    os.environ.update({name: value for name, value in defaults.items() if not read_variable(name)})
    os.environ.setdefault("PYTHONUNBUFFERED", "1")  # what an activity prints appears in the log in order
    settings = settings_or_fail()
    _check_port(host, port)
    if not _is_migrated(settings):
        log.info("schema_upgrade_started: running `tocsin db upgrade`")
        if code := subprocess.call([sys.executable, "-m", "tocsin_cli", "db", "upgrade"]):
            return code
    check_databases(settings)
    _mention_first_token(settings)

    worker_variables = {"TOCSIN_CELERY_APP": celery_app} if celery_app else {}
    # Celery's beat contains a node, which knows the app's broker.
    beat = ["celery", "-A", celery_app, "beat", "-S", scheduler, "-l", "INFO"] if celery_app else ["beat"]
    parts = {"beat": (beat, dict[str, str]())}
    parts |= {f"worker-{n + 1}": (["worker"], worker_variables) for n in range(workers)}
    children: list[Child] = []
    api = ["api", f"--host={host}", f"--port={port}"]
    for (name, (arguments, variables)), address in zip(
        parts.items(), _endpoints(settings, len(parts)), strict=True
    ):
        children.append(command_child(name, arguments, variables | {"TOCSIN_METRICS": _authority(*address)}))
        api.append(f"--part={name}={_url(*address)}")
    return supervise([command_child("api", api, {}), *children], restarts_drained=True, last="api")


def _check_port(host: str, port: int) -> None:
    """Raise Failure if the API could not listen, before the other processes take any work."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        message = f"cannot listen on {host}:{port}: {error.strerror or error}"
        raise usage(message, "use another --port or another --host") from None


def _is_migrated(settings: Settings) -> bool:
    """Return whether all shards have the schema. Raises Failure if one cannot be reached."""
    for shard in settings.shards.shards:
        try:
            revision = revision_of(shard)
        except psycopg.Error as error:
            reason = " ".join(str(error).split())
            if shard != settings.shards.shards[0]:
                log.warning(
                    "shard_unreachable shard=%s error=%s: its schema is not checked", shard.name, reason
                )
                continue
            raise Failure(
                f"the database cannot be reached: {reason}",
                exit_code=ExitCode.UNREACHABLE,
                code="database_unreachable",
                fix=remedy(reason),
            ) from None
        if revision is None or revision < revisions.head():
            return False
    return True


def _mention_first_token(settings: Settings) -> None:
    if settings.auth != "token" or settings.oidc_issuer:
        return
    with connect(settings.shards.shards[0].url) as conn:
        if not conn.execute("SELECT FROM tokens LIMIT 1").rowcount:
            log.warning(
                "token_missing: clients need a token; create one with `tocsin token create admin --role admin --here`"
            )


def _endpoints(settings: Settings, count: int) -> Iterator[tuple[str, int]]:
    """Yield the ports from that of TOCSIN_METRICS on, or else free ports on the loopback address."""
    host, first_port = parse_address(settings.metrics) or (_LOOPBACK, 0)
    if first_port:
        yield from ((host, first_port + number) for number in range(count))
        return
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server((_LOOPBACK, 0))) for _ in range(count)]
        addresses = [probe.getsockname() for probe in probes]
    yield from addresses


def _authority(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _url(host: str, port: int) -> str:
    return f"http://{_authority(_ALL_ADDRESSES.get(host, host or _LOOPBACK), port)}"
