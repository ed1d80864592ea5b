"""Connections of one thread of a node, borrowed from a pool that all its threads share."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from time import monotonic, sleep
from weakref import WeakValueDictionary

import psycopg

from tocsin.config.shard_map import Shard
from tocsin.store.shards import capacity
from tocsin.store.shards.connections import NO_JIT, Connection, connect
from tocsin.store.shards.pool import POLL_SECONDS, Pool

_pools: WeakValueDictionary[str, Pool[Connection]] = WeakValueDictionary()


class KeptConnections:
    """One connection for each shard, taken on first use and kept until `release`."""

    def __init__(self, session: Mapping[str, str]) -> None:
        self._tuning = {**NO_JIT, **session}
        self._pools: dict[Shard, Pool[Connection]] = {}
        self._connections: dict[Shard, Connection] = {}

    def to(self, shard: Shard) -> Connection:
        """Return the connection to a shard. Raises psycopg.Error."""
        if (conn := self._connections.get(shard)) is not None and conn.closed:
            self._drop(shard)
        if shard not in self._connections:
            conn = self._connections[shard] = self._take(shard)
            if conn.session.tuning != self._tuning:
                conn.tune(self._tuning)
        return self._connections[shard]

    @contextmanager
    def use(self, shard: Shard) -> Iterator[Connection]:
        """Lend the connection to a shard; a psycopg.Error closes it."""
        conn = self.to(shard)
        try:
            yield conn
        except psycopg.Error:
            self._drop(shard)
            raise

    def release(self) -> None:
        """Leave the connections to other threads."""
        while self._connections:
            shard, conn = self._connections.popitem()
            self._pools[shard].release(conn)

    def close(self) -> None:
        """Close the connections, and the idle ones of their pools."""
        for shard in list(self._connections):
            self._drop(shard)

    def _drop(self, shard: Shard) -> None:
        if conn := self._connections.pop(shard, None):
            conn.close()
            self._pools[shard].release(conn)
            self._pools[shard].close_idle()

    def _take(self, shard: Shard) -> Connection:
        if shard not in self._pools:
            self._pools[shard] = _pools.setdefault(shard.url, Pool(shard.url, "node"))
        pool = self._pools[shard]
        began = monotonic()
        while (conn := pool.take(self._tuning)) is None:
            if not pool.reserve(waited := monotonic() - began):
                sleep(POLL_SECONDS)
                continue
            try:
                return connect(shard.url, session=self._tuning, patience=0)
            except BaseException as error:
                if not pool.cancel(error) or waited > capacity.REFUSAL_SECONDS:
                    raise
        return conn
