"""Examination of a cluster: connect to all components, and run the checks.

A check that fails does not affect the others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial

from tocsin.config.settings import Settings
from tocsin.diagnosis import databases, storage
from tocsin.diagnosis.cluster import Cluster, first_database, open_broker, open_databases
from tocsin.diagnosis.findings import Finding, finding
from tocsin.store.shards.connections import transaction

Check = Callable[[Cluster], Iterator[Finding]]


def examine(settings: Settings, checks: Iterable[Check]) -> Iterator[Finding]:
    """Connect to the cluster, and yield the findings of these checks and of the checks of each database."""
    cluster = Cluster(settings=settings)
    with ExitStack() as stack:
        yield from open_databases(cluster, stack)
        yield from open_broker(cluster, stack)
        for check in (first_database, *checks):
            yield from _run(check.__name__, partial(check, cluster))
        for shard, conn in cluster.databases.items():
            part = databases.Part(conn, shard, settings)
            for check_database in (*storage.CHECKS, *databases.CHECKS):
                name = f"{check_database.__name__} of shard {shard.name}"
                yield from _run(name, partial(_in_transaction, check_database, part))


def _in_transaction(
    check: Callable[[databases.Part], Iterator[Finding]], part: databases.Part
) -> list[Finding]:
    with transaction(part.conn):
        return list(check(part))


def _run(name: str, check: Callable[[], Iterator[Finding] | list[Finding]]) -> list[Finding]:
    """Return the findings of a check, or a finding for its failure."""
    try:
        return list(check())
    except Exception as error:  # an error must not prevent the other checks
        return [finding("check_failed", f"{name}: {type(error).__name__}: {error}")]
