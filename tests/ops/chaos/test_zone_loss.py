"""The short form of `make zone-loss`."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.cluster import Cluster
from chaos.zone_loss import ZONES, lose_zone

pytestmark = pytest.mark.gate


@pytest.mark.long
def test_no_run_is_missed_or_repeated_when_a_zone_is_lost(tmp_path: Path) -> None:
    with Cluster(tmp_path, ZONES) as cluster:
        loss = lose_zone(cluster, count=10, detection=5)
    assert (loss.missing, loss.repeated) == (0, 0)
    assert len(loss.delays) > 300, "the jobs did not run on"
