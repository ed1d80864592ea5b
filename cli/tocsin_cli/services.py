"""Helpers for the commands `api`, `beat`, `worker` and `db`."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Any

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure

if TYPE_CHECKING:
    from tocsin.config.settings import Settings
    from tocsin.store.shards import Shard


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
    """Wait until every reachable shard except spares has been migrated, and log a warning for each one."""
    for shard in settings.shards.shards:
        is_logged = False
        while _has_no_tables(shard) and not shard.is_spare:
            if not is_logged:
                logging.getLogger("tocsin").warning(
                    "schema_awaited shard=%s: the database has no tables; run `tocsin db upgrade`", shard.name
                )
            is_logged = True
            time.sleep(1.0)
    _check_first_shard(settings)


def check_databases(settings: Settings) -> None:
    """Raise Failure (7) if a reachable database belongs to another program, or another one was the first before."""
    for shard in settings.shards.shards:
        _has_no_tables(shard)
    _check_first_shard(settings)


def _check_first_shard(settings: Settings) -> None:
    from tocsin.store.shards import first_shard

    if problem := first_shard.problem(settings.shards):
        raise Failure(problem, exit_code=ExitCode.INVALID, code="first_shard", fix=first_shard.FIX)


def revision_of(shard: Shard) -> str | None:
    """Return the revision of a shard. Raises psycopg.Error, and Failure (7) if it belongs to another program."""
    from tocsin.store.schema import revisions
    from tocsin.store.shards import connect

    try:
        with connect(shard.url) as conn:
            return revisions.current(conn)
    except revisions.ForeignDatabaseError as error:
        raise Failure(
            f"shard {shard.name}: {error}", exit_code=ExitCode.INVALID, code=error.code, fix=error.fix
        ) from None


def _has_no_tables(shard: Shard) -> bool:
    """Return whether a reachable database has no tocsin tables. Callers handle unreachable databases later."""
    import psycopg

    try:
        return revision_of(shard) is None
    except psycopg.Error:
        return False


def is_loopback(host: str) -> bool:
    """Return whether the address is reachable only from this machine."""
    import ipaddress

    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False  # a host name may resolve to any address
