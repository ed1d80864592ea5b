"""Hourly maintenance of a shard by the owner of its first partition: create day partitions, drop expired data.

It runs in a thread with its own connections, so that dropping a day never delays firing.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta

import psycopg

from beatshard.loop.periodic_service import PeriodicService
from beatshard.loop.shard_loop import ShardLoop
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.store.schema import days, old_rows
from tocsin.store.shards import Shard, connect

log = logging.getLogger(__name__)
MAINTENANCE_INTERVAL = 3600.0  # seconds


class Maintenance(PeriodicService):
    """Maintenance thread for every shard whose first partition this node owns."""

    first_pause = 0.0
    interval = 10.0  # until the next try if no partition is owned yet or the maintenance failed

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("maintenance")
        self._loops = loops
        self._settings = settings
        self._maintained_at: dict[str, float] = {}
        self._owners_checked = False

    def run_round(self) -> None:
        """Check the database roles in the first round, and maintain the shards that are due in later ones."""
        if not self._owners_checked:
            self._owners_checked = True
            for loop in self._loops:
                self.check_owner(loop.shard)
            return
        for loop in self._loops:
            name, now = loop.shard.name, clock.monotonic()
            if loop.owns_first and now - self._maintained_at.get(name, float("-inf")) >= MAINTENANCE_INTERVAL:
                self.attempt(name, self._maintain, loop.shard)

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("maintenance_failed shard=%s error=%s", item, reason)

    def check_owner(self, shard: Shard) -> None:
        """Log an error if the database role cannot do the maintenance.

        Otherwise it would only be noticed days later, when the day partitions run out.
        """
        try:
            with connect(shard.url) as conn:
                names = days.foreign_owner(conn)
        except psycopg.Error:
            return  # the shard's loop reports it
        if names:
            log.error(
                "role_not_owner shard=%s role=%s owner=%s: the role cannot create or drop day partitions, and "
                "firing stops when they run out; connect as the owner",
                shard.name,
                *names,
            )

    def _maintain(self, shard: Shard) -> None:
        with connect(shard.url) as conn:
            created = days.make_ahead(conn, back=1, ahead=self._settings.days_ahead)
            old_rows.purge_keys(conn)
            old_rows.purge_workers(conn)
            old_rows.purge_answers(conn)
            old_rows.purge_audit(conn, self._settings.audit_days)
            retention = timedelta(days=self._settings.retention_days)
            old_rows.purge_takeovers(conn, retention)
            old_rows.purge_levels(conn, retention)
            old_rows.purge_backfills(conn, retention)
            while old_rows.purge_jobs(conn, retention) and not self._stopping.is_set():
                pass  # each call deletes one batch
        with connect(shard.direct) as conn:  # without the pooler: it sets a session parameter
            dropped = days.drop_before(conn, days.oldest_kept(conn, retention))
            if self._settings.output_days:
                output_retention = timedelta(days=self._settings.output_days)
                days.empty_outputs_before(conn, days.oldest_kept(conn, output_retention))
        self._maintained_at[shard.name] = clock.monotonic()
        if created or dropped:
            log.info("days_maintained made=%d dropped=%d", len(created), len(dropped))
