"""Start the runs whose upstream jobs have ended, and skip those that have waited too long.

A round reads each upstream job once, for all runs that wait for it. An upstream job whose shard is away holds up only
these runs.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence
from uuid import UUID

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.config.settings import Settings
from tocsin.model.upstream import Period, UpstreamState
from tocsin.store.dependencies import waits
from tocsin.store.dependencies.waits import Wait

log = logging.getLogger(__name__)
BUSY_INTERVAL = 0.05  # seconds between two rounds while more runs can start than one round takes
_Ended = list[tuple[Wait, Sequence[UpstreamState]]]


class UpstreamWatcher(PeriodicService):
    """Service that ends the waits for upstream jobs."""

    interval = 0.5

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("upstreams", KEY_LOOKUPS)
        self._loops = loops
        self._shards = settings.shards

    def run_round(self) -> float | None:
        """Examine the waiting runs of each shard."""
        counts = [
            self.attempt(f"shard {loop.shard.name}", self.settle_waits, loop) or 0
            for loop in self._loops
            if not loop.down and not loop.halted
        ]
        return BUSY_INTERVAL if 2 * max(counts, default=0) >= waits.MAX_WAITS else None

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("upstreams_wait shard=%s error=%s", item.removeprefix("shard "), reason)

    def settle_waits(self, loop: ShardLoop) -> int:
        """End the waits that are over, and return their number."""
        owned = loop.epochs
        open_waits = waits.open_waits(self._connections.to(loop.shard), list(owned)) if owned else []
        states = self._read(open_waits)
        ended: dict[UUID, _Ended] = defaultdict(list)
        continuing: list[tuple[Wait, bool]] = []
        for wait in open_waits:
            of_wait = [states[wait.namespace, name].get(wait.period) for name in wait.names]
            readable = [state for state in of_wait if state]
            missing = wait.missing(readable)
            if len(readable) == len(of_wait) and (wait.is_over or not missing):
                ended[wait.job_id].append((wait, readable))
            else:
                continuing.append((wait, any(not state.in_progress for state in missing)))
        changed = sum(
            self.attempt(f"job_{job_id.hex}", self._settle, loop, owned, of_job) or 0
            for job_id, of_job in ended.items()
        )
        waits.postpone(self._connections.to(loop.shard), continuing)
        return changed

    def _read(self, open_waits: Sequence[Wait]) -> dict[tuple[str, str], dict[Period, UpstreamState]]:
        """Return the states of the upstream jobs by team and name; empty for a job that cannot be read."""
        periods: dict[tuple[str, str], set[Period]] = defaultdict(set)
        for wait in open_waits:
            for name in wait.names:
                periods[wait.namespace, name].add(wait.period)
        if not periods:
            return {}
        from tocsin.store.dependencies import states  # needs SQLAlchemy, which other nodes do without

        return {
            (namespace, name): self.attempt(
                f"job {namespace}/{name}", states.read, self._shards, namespace, name, of_job
            )
            or {}
            for (namespace, name), of_job in periods.items()
        }

    def _settle(self, loop: ShardLoop, owned: dict[int, int], ended: _Ended) -> int:
        return waits.settle(self._connections.to(loop.shard), owned[ended[0][0].partition], ended).changed
