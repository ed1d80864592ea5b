"""The cluster of the sequences with TOCSIN_BROKER_URL=database."""

from __future__ import annotations

from collections.abc import Sequence

from beatshard.publishing.database import DatabaseQueues
from tests.e2e.combined.backlogs.cluster import Cluster
from tocsin.store.triggers.partitions import QueuedRun


class ClusterWithoutBroker(Cluster):
    """Cluster whose node stores its messages."""

    def publish(self, runs: Sequence[QueuedRun]) -> None:
        DatabaseQueues(self.settings).store(self.db, list(runs))
