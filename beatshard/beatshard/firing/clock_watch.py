"""Detect jumps of a database server's clock, which decides what is due.

A clock that is set back by an hour stops all firing for an hour while every other check stays green: nothing is
overdue by that clock. So the jump itself is logged. It is measured against this machine's monotonic clock, which
cannot be set. A machine that was suspended sees its database clocks jump ahead.
"""

from __future__ import annotations

import logging
from typing import Any

import psycopg

from tocsin.clock import monotonic, wall

log = logging.getLogger(__name__)
_JUMP = 2.0  # seconds; time servers correct less without a step


class ClockWatch:
    """Clock of one shard's database server."""

    def __init__(self, shard: str) -> None:
        self._shard = shard
        # Bounds of the difference: the database's epoch seconds minus this machine's monotonic seconds.
        self._lowest = self._highest = float("nan")
        self.ahead = 0.0  # seconds by which the database's clock is ahead of this machine's wall clock

    def check(self, conn: psycopg.Connection[Any]) -> None:
        """Read the database's clock and log a jump since the last reading."""
        before = monotonic()
        ((database_time,),) = conn.execute("SELECT extract(epoch FROM clock_timestamp())::float8").fetchall()
        after = monotonic()
        lowest = database_time - after
        highest = database_time - before
        self.ahead = database_time - wall((before + after) / 2).timestamp()
        # Lower bounds, so that a slow answer is not taken for a jump.
        ahead = lowest - self._highest
        back = self._lowest - highest
        self._lowest = lowest
        self._highest = highest
        if ahead > _JUMP:
            log.warning("clock_jumped shard=%s by_s=%.1f: missed times are caught up", self._shard, ahead)
        elif back > _JUMP:
            log.warning(
                "clock_jumped shard=%s by_s=%.1f: no schedule fires until the clock reaches its previous time",
                self._shard,
                -back,
            )
