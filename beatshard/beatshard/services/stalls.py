"""Store which services of this node make no progress, for the doctor (`tocsin.store.cluster.stalls`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService, Stall
from tocsin.store.cluster import stalls
from tocsin.store.shards import Shard, connect

MIN_STALL = 60.0  # seconds without progress after which a service is reported


class StallReporter(PeriodicService):
    """Service that watches the others. It opens no connection while all of them make progress."""

    interval = 5.0

    def __init__(self, loops: Sequence[ShardLoop], services: Sequence[PeriodicService]) -> None:
        super().__init__("stalls")
        self._loops = loops
        self._services = services
        self._reports: set[tuple[Shard, int, int]] = set()  # shard, partition and epoch of stored reports

    def run_round(self) -> None:
        """Report the stalls in the first partition of this node, and clear all other reports."""
        current = {service.thread.name: service.stall for service in self._services}
        stalled = {name: stall for name, stall in current.items() if stall.seconds >= MIN_STALL}
        owned = [(loop.shard, *item) for loop in self._loops if not loop.down for item in loop.epochs.items()]
        places = set(owned[:1] if stalled else ())
        for place in places | self._reports:
            self.attempt(place[0].name, self._write, place, stalled if place in places else {})

    def _write(self, place: tuple[Shard, int, int], stalled: Mapping[str, Stall]) -> None:
        shard, partition, epoch = place
        self._reports.add(place)
        with connect(shard.url) as conn:
            stalls.report(conn, partition, epoch, stalled)
        if not stalled:
            self._reports.remove(place)
