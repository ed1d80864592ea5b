"""Hourly maintenance of a shard by the owner of its first partition: create day partitions, drop expired data.

It runs in a thread with its own connections, so that dropping a day never delays firing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

import psycopg

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.store.schema import days, live_runs, old_rows
from tocsin.store.shards import Shard, connect
from tocsin.store.shards.connections import connect_preferring_direct

log = logging.getLogger(__name__)
MAINTENANCE_INTERVAL = 3600.0  # seconds


class Retention(PeriodicService):
    """Maintenance thread for every shard whose first partition this node owns."""

    first_pause = 0.0
    interval = 10.0  # until the next try if no partition is owned yet or the maintenance failed

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("maintenance")
        self._loops = loops
        self._settings = settings
        self._done_at: dict[str, float] = {}  # by item
        self._owners_checked = False
        self._purge_connection: psycopg.Connection[Any] | None = None

    def run_round(self) -> None:
        """Check the database roles in the first round, and maintain the shards that are due in later ones."""
        if not self._owners_checked:
            self._owners_checked = True
            for loop in self._loops:
                self.check_owner(loop.shard)
            return
        for loop in self._loops:
            if loop.owns_first and not loop.down:
                self.maintain(loop.shard, unless_within=MAINTENANCE_INTERVAL)

    def maintain(self, shard: Shard, unless_within: float = 0.0) -> None:
        """Do each step, unless it has succeeded within this many seconds. A failing step stops no other."""
        steps: dict[str, Callable[[Shard], None]] = {
            shard.name: self._create_days,
            f"{shard.name}/live_runs": self._move_horizon,
            f"{shard.name}/last_outcomes": self._keep_outcomes,
            f"{shard.name}/runs": self._drop_days,
            **{f"{shard.name}/{name}": partial(self._purge, name) for name in old_rows.RULES},
        }
        for item, step in steps.items():
            if clock.monotonic() - self._done_at.get(item, float("-inf")) >= unless_within:
                self.attempt(item, self._do, item, step, shard)
        self.close()

    def close(self) -> None:
        """Close the connection that the purges of a shard share."""
        conn = self._purge_connection
        self._purge_connection = None
        if conn is not None:
            conn.close()

    def _do(self, item: str, step: Callable[[Shard], None], shard: Shard) -> None:
        step(shard)
        self._done_at[item] = clock.monotonic()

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

    def _create_days(self, shard: Shard) -> None:
        with connect(shard.url) as conn:
            if created := days.make_ahead(conn, back=1, ahead=self._settings.days_ahead):
                log.info("days_maintained made=%d dropped=0", len(created))

    def _move_horizon(self, shard: Shard) -> None:
        with connect(shard.url, is_long_work=True) as conn:
            live_runs.maintain(conn)

    def _keep_outcomes(self, shard: Shard) -> None:
        """Copy runs of upstream jobs at half their retention, so that an outage of another shard loses none."""
        if names := self._upstream_names():
            from tocsin.store.dependencies import states  # needs SQLAlchemy, which other nodes do without

            with connect(shard.url) as conn:
                before = days.now(conn)[0] - timedelta(days=self._settings.retention_days) / 2
                for namespace, _, name in (name.partition("/") for name in names):
                    if self._settings.shards.shard_of(partition_of_name(namespace, name)) == shard:
                        states.keep_outcome(conn, namespace, name, before)
                        self.note_progress()

    def _drop_days(self, shard: Shard) -> None:
        retention = timedelta(days=self._settings.retention_days)
        # Without the pooler if possible, because only a session can detach a day concurrently.
        with connect_preferring_direct(shard, is_long_work=True) as conn:
            if dropped := days.drop_before(conn, days.oldest_kept(conn, retention)):
                log.info("days_maintained made=0 dropped=%d", len(dropped))
            if self._settings.output_days:
                output_retention = timedelta(days=self._settings.output_days)
                days.empty_outputs_before(conn, days.oldest_kept(conn, output_retention))

    def _purge(self, name: str, shard: Shard) -> None:
        settings = self._settings
        upstream = self._upstream_names() if name == "one_off_jobs" else ()
        # Shared, because a new connection costs PostgreSQL more than most purges.
        conn = self._purge_connection = self._purge_connection or connect(shard.url, session=old_rows.SESSION)
        cutoffs = old_rows.cutoffs(
            conn, retention_days=settings.retention_days, audit_days=settings.audit_days, upstream=upstream
        )
        for _ in old_rows.purge(conn, old_rows.RULES[name], cutoffs):
            self.note_progress()
            if self._stopping.is_set():
                return

    def _upstream_names(self) -> set[str]:
        self.close()  # maintenance has one connection at a time
        names: set[str] = set()
        empty_spares = {loop.shard for loop in self._loops if loop.shard.is_spare and loop.is_empty_spare}
        for shard in set(self._settings.shards.shards) - empty_spares:
            with connect(shard.url) as conn:
                names.update(old_rows.upstream_names(conn))
        return names
