"""Connections of the doctor to all components of a cluster. An unreachable component is a finding.

The connections use the connect timeouts of nodes and workers and are closed at the end. Statements time out after 5
s, and waiting for a lock after 2 s.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

import psycopg

from tocsin.config import topology
from tocsin.config.queues import DATABASE
from tocsin.config.settings import Settings
from tocsin.diagnosis.findings import Finding, finding
from tocsin.store.cluster import brokers
from tocsin.store.schema import revisions
from tocsin.store.shards import Shard, connect, first_shard, partition_locations
from tocsin.store.shards.connections import Connection
from tocsin.store.shards.faults import remedy

_SESSION = {"statement_timeout": "5s", "lock_timeout": "2s", "idle_in_transaction_session_timeout": "60s"}
_PATIENCE = 5.0  # seconds to wait for a free connection


@dataclass(slots=True, kw_only=True)
class Cluster:
    """Reachable components of a cluster. `databases` lacks the shards whose schema is behind."""

    settings: Settings
    databases: dict[Shard, Connection] = field(default_factory=dict)
    broker: Any = None  # kombu's connection
    is_first_wrong: bool = False  # the settings name another one, so its lists of nodes and workers are empty

    @property
    def first(self) -> Connection | None:
        """First shard, which stores the data that belongs to no partition."""
        return None if self.is_first_wrong else self.databases.get(self.settings.shards.shards[0])

    def node_brokers(self) -> dict[str, str]:
        """Return the kind of each node's broker."""
        rows = (conn.execute(brokers.OF_NODES.encode()) for conn in self.databases.values())
        return dict(chain.from_iterable(rows))


def open_databases(cluster: Cluster, stack: ExitStack) -> Iterator[Finding]:
    """Connect to every shard."""
    for shard in cluster.settings.shards.shards:
        try:
            setting = "TOCSIN_DATABASE_URL"
            conn = stack.enter_context(connect(shard.url, session=_SESSION, patience=_PATIENCE))
            revision = revisions.current(conn)
            if shard.direct_url:
                setting = "TOCSIN_DIRECT_URL"
                connect(shard.direct_url, patience=_PATIENCE).close()
        except psycopg.Error as error:
            fix = remedy(str(error)).replace("TOCSIN_DATABASE_URL", setting)
            yield finding("database_unreachable", f"shard {shard.name}: {error}", remedy=fix)
            continue
        except revisions.ForeignDatabaseError as error:
            yield finding("database_foreign", f"shard {shard.name}: {error}", remedy=error.fix)
            continue
        expected = revisions.head()
        if revision is None or revision < expected:
            yield finding(
                "schema_behind",
                f"shard {shard.name} has schema {revision or 'none'}, but this version requires {expected}",
            )
            continue
        cluster.databases[shard] = conn
        if revision > expected:
            yield finding(
                "schema_newer",
                f"shard {shard.name} has schema {revision}, which is newer than {expected} of this version",
            )
    # Twice, since a shard's partitions can depend on the report of a shard that is queried after it.
    for _ in range(2):
        for shard, conn in cluster.databases.items():
            partition_locations.learn(conn, cluster.settings.shards, shard)


def first_database(cluster: Cluster) -> Iterator[Finding]:
    """Check that the first database is the one that has the tokens."""
    if cluster.first is not None and (problem := first_shard.problem(cluster.settings.shards)):
        cluster.is_first_wrong = True
        yield finding("first_shard_differs", problem)


def open_broker(cluster: Cluster, stack: ExitStack) -> Iterator[Finding]:
    """Connect to every broker. The first reachable one is checked.

    Without TOCSIN_BROKER_URL, the nodes show whether the installation has a broker.
    """
    is_default = "broker_url" not in cluster.settings.model_fields_set
    if not cluster.settings.has_broker or (is_default and set(cluster.node_brokers().values()) == {DATABASE}):
        return
    for url in cluster.settings.broker_urls:
        broker = stack.enter_context(topology.connection(cluster.settings, url))
        try:
            broker.connect()
        except (OSError, *broker.connection_errors, *broker.channel_errors) as error:
            yield finding("broker_unreachable", f"{broker.as_uri()}: {error or type(error).__name__}")
        else:
            cluster.broker = cluster.broker or broker
