"""Helpers for the commands `api`, `beat`, `worker` and `db`."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Any

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure

if TYPE_CHECKING:
    from tocsin.config.settings import Settings


def settings_or_fail(**overrides: Any) -> Settings:
    """Load the settings of this process. Raises Failure (7) with every invalid variable."""
    from tocsin.config.settings import load
    from tocsin.errors import InvalidError

    try:
        return load(**overrides)
    except InvalidError as error:
        raise Failure(
            "invalid settings",
            exit_code=ExitCode.INVALID,
            code="settings",
            problems=[f"{item.pointer}: {item.detail}" for item in error.problems],
            fix="; ".join(dict.fromkeys(item.fix for item in error.problems)),
        ) from None


def await_schema(settings: Settings) -> None:
    """Wait until every reachable shard has been migrated, and log a warning for each shard without tables."""
    for shard in settings.shards.shards:
        is_logged = False
        while _has_no_tables(shard.url):
            if not is_logged:
                logging.getLogger("tocsin").warning(
                    "schema_awaited shard=%s: the database has no tables; run `tocsin db upgrade`", shard.name
                )
            is_logged = True
            time.sleep(1.0)
    check_first_shard(settings)


def check_first_shard(settings: Settings) -> None:
    """Raise Failure (7) if the settings make another database the first one than before."""
    from tocsin.store.shards import first_shard

    if problem := first_shard.problem(settings.shards):
        raise Failure(problem, exit_code=ExitCode.INVALID, code="first_shard", fix=first_shard.FIX)


def _has_no_tables(url: str) -> bool:
    """Return whether a reachable database has no tocsin tables. Callers handle unreachable databases later."""
    import psycopg

    from tocsin.store.shards.connections import connect

    try:
        with connect(url) as conn:
            row = conn.execute("SELECT to_regclass('alembic_version')").fetchone()
    except psycopg.Error:
        return False
    return row is not None and row[0] is None


def is_loopback(host: str) -> bool:
    """Return whether the address is reachable only from this machine."""
    import ipaddress

    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False  # a host name may resolve to any address
