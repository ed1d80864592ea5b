"""Checks of the whole cluster, with those that only the command line makes: settings, beat entries, ownership."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from typing import Any

from beatshard.celery_beat.entries import entries_of, jobs_of
from beatshard.celery_beat.scheduler import zone_of
from beatshard.coordination.coordinator import AccessRefusedError, CoordinationError
from tocsin import clock
from tocsin.config import settings as settings_module
from tocsin.diagnosis import databases, services
from tocsin.diagnosis.cluster import Cluster
from tocsin.diagnosis.findings import Finding, counted, finding
from tocsin.errors import TocsinError
from tocsin.store.schema import days
from tocsin.store.shards import partition_locations
from tocsin.store.shards.connections import PooledError, connect_direct
from tocsin_cli.partition_owners import State, partition_owners
from tocsin_cli.views.tables import spans
from tocsin_tasks.celery_tasks.runner import app_of

# Index: partitions_pkey; 1,024 rows at most.
_FOREIGN = """
SELECT DISTINCT owner FROM partitions
WHERE partition_id = ANY(%s) AND owner <> ALL(%s) AND taken_at > clock_timestamp() - interval '1 minute'
"""
# Both tables have 1,024 rows at most.
_PRESENT = """
SELECT partition_id FROM partitions EXCEPT SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL
"""
_NODES_OF_THIS_ROLE = """
SELECT 1 FROM pg_stat_activity
WHERE datname = current_database() AND usename = current_user AND application_name LIKE 'tocsin beat %'
"""


def variables(cluster: Cluster) -> Iterator[Finding]:
    """Check for unknown TOCSIN_* variables."""
    for name, value in os.environ.items():
        if name.startswith("TOCSIN_") and (warning := settings_module.unknown(name, value)):
            detail, _, remedy = warning.partition(": ")
            yield finding("setting_unknown", detail, remedy=remedy)


def packages(cluster: Cluster) -> Iterator[Finding]:
    """Check for tocsin-client next to tocsin: an upgrade or removal of either one changes the files of both."""
    with suppress(PackageNotFoundError):
        yield finding(
            "packages_overlap", f"tocsin-client {version('tocsin-client')} is installed next to tocsin"
        )


def entries(cluster: Cluster) -> Iterator[Finding]:
    """Check for beat entries of TOCSIN_CELERY_APP that `celery beat -S beatshard.Scheduler` rejects."""
    if not cluster.settings.celery_app:
        return
    try:
        app = app_of(cluster.settings)
        _, rejected = jobs_of(entries_of(app), app=app.main or "celery", zone=zone_of(app), now=clock.now())
    except TocsinError as error:
        yield finding("check_failed", str(error))
        return
    for line in rejected:
        detail, _, remedy = line.rpartition("; ")
        yield finding("entry_refused", detail, remedy=remedy)


def ownership(cluster: Cluster) -> Iterator[Finding]:
    """Check that each partition is owned by exactly one node."""
    if cluster.settings.zookeeper is None and cluster.first is None:
        return  # the coordinator is the first shard, which has a finding already
    try:
        nodes, partitions = partition_owners(cluster.settings, cluster.databases, cluster.settings.node_lease)
    except AccessRefusedError as error:
        yield finding("coordinator_refused", str(error))
        return
    except CoordinationError as error:
        yield finding("coordinator_unreachable", str(error))
        return
    if not nodes:
        yield finding("nodes_missing", "no scheduler node is running, so no jobs are started")
        return
    shards = cluster.settings.shards
    settled = [
        item for item in partitions if not (shards.moving(item.partition) or item.partition in shards.lost)
    ]
    if unowned := [item.partition for item in settled if item.state is State.UNOWNED]:
        detail = f"no node owns {counted(len(unowned), 'partition')}: {spans(unowned)}"
        if foreign := _foreign_nodes(cluster, unowned, list(nodes)):
            detail += f"; recently taken by {', '.join(foreign)}, which this coordinator does not know"
            yield finding("coordinators_differ", detail)
        else:
            yield finding("partitions_unowned", detail)
    if disputed := [item for item in partitions if item.state is State.DISPUTED]:
        names = ", ".join(sorted({node for item in disputed for node in item.nodes}))
        ranges = spans(item.partition for item in disputed)
        detail = f"two nodes claim {counted(len(disputed), 'partition')}, {ranges}: {names}"
        yield finding("partitions_disputed", detail, node=disputed[0].nodes[0])


def moved_partitions(cluster: Cluster) -> Iterator[Finding]:
    """Check that each moved partition is in the target of its last move, and in no other shard."""
    shards = cluster.settings.shards
    if shards.lost and len(cluster.databases) == len(shards.shards):
        yield finding(
            "shard_unknown",
            f"partitions {spans(shards.lost)} were moved to a database that these settings lack",
        )
    for shard, conn in cluster.databases.items():
        if lost := partition_locations.missing(conn, shards, shard):
            detail = (
                f"partitions {spans(lost)} were moved to shard {shard.name}, which lacks their jobs and runs"
            )
            yield finding("partitions_lost", detail, shard=shard.name)
        copies = [partition for (partition,) in conn.execute(_PRESENT) if shards.generation_of(partition)]
        for holder, partitions in shards.group(copies).items():
            if holder != shard:
                detail = f"shard {shard.name} has partitions {spans(partitions)}, which were moved to {holder.name}"
                yield finding("partitions_duplicated", detail, shard=holder.name)


def _foreign_nodes(cluster: Cluster, partitions: list[int], members: list[str]) -> list[str]:
    """Return the nodes that recently took these partitions but are not members of the coordinator."""
    rows = [
        row for conn in cluster.databases.values() for row in conn.execute(_FOREIGN, (partitions, members))
    ]
    return sorted({node for (node,) in rows})


def provider(cluster: Cluster) -> Iterator[Finding]:
    """Check that the OpenID provider returns its signing keys."""
    from tocsin_api.auth.openid_keys import fetch_keys

    issuer = cluster.settings.oidc_issuer
    if issuer:
        try:
            asyncio.run(fetch_keys(issuer))
        except Exception as error:  # the provider's response can cause any error
            reason = f"{type(error).__name__}: {error}"
            yield finding("provider_unreachable", f"cannot fetch the signing keys of {issuer}: {reason}")


def direct_addresses(cluster: Cluster) -> Iterator[Finding]:
    """Check for a connection with a session, which LISTEN and migrations require; the API needs none."""
    for shard in cluster.databases:
        try:
            connect_direct(shard).close()
        except PooledError:
            detail = f"shard {shard.name} has only an address behind a connection pooler"
            if shard.direct_url:
                detail = f"TOCSIN_DIRECT_URL of shard {shard.name} leads to a pooler in transaction mode"
            yield finding("direct_url_missing", detail)


def own_role(cluster: Cluster) -> Iterator[Finding]:
    """Check that a node with these settings would own the tables; `databases.owner` checks the running nodes."""
    for shard, conn in cluster.databases.items():
        if (roles := days.foreign_owner(conn)) and not conn.execute(_NODES_OF_THIS_ROLE).fetchone():
            yield databases.not_owner(shard, *roles)


CHECKS: tuple[Any, ...] = (
    variables,
    packages,
    direct_addresses,
    own_role,
    entries,
    moved_partitions,
    ownership,
    *services.CHECKS,
    provider,
)
