"""Random sequences in which runs have to wait, judged by what their targets have received."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from tests.e2e.combined.backlogs.cluster import SETTINGS, Cluster
from tests.e2e.combined.backlogs.sequence import Sequence
from tests.e2e.combined.backlogs.without_broker import ClusterWithoutBroker
from tests.e2e.combined.deployment import deployed
from tests.support import previous
from tests.support.databases import Databases
from tests.support.paths import ROOT
from tocsin.config.queues import DATABASE

FAULTS_OF_RELEASE_0_6 = {
    "waits_after_outage",
    "rate_exceeded",
    "wrong_pool",
    "waits_for_backfill",
    "waits_for_lower_tier",
    "host_reserve_used",
    "starved",
    "stale_time",
    "untrue_oldest_wait",
}
SEEDS_OF_REPAIRED_FAULTS = (
    411_047,  # an edit takes a job away from a shared rate
    430_032,  # a worker takes a stored message, and gives its slot to another run
    600_022,  # without a broker: a retry gets a permit of another key, and counts twice for the team
    700_002,  # a queued run keeps the permit of a key that its job no longer has
    1_300_113,  # a manual run begins before a scheduled one of the same second
    1_500_056,  # an edit lowers `max` while two admitted runs wait for permits
    1_000_094,  # a retry under a new key counts as a first start for the team's rate
    800_010,  # without a broker: times pile up behind a manual run that waits for a permit
    1_700_232,  # times pile up behind runs that end while they wait for a worker
    38_303_385,  # an empty line of a higher tier uses up a host's share, so a lower tier gets the slot
    41_620_574,  # a run without a worker waits behind lower tiers for the team's rate
    51_571_866,  # an edit moves a waiting run from a pool without workers to one with workers
    96_782_261,  # a retry from before its job's key waits for a permit
)


@pytest.fixture(scope="module", params=["broker", DATABASE])
def cluster(request, databases: Databases, template_database: str) -> Iterator[Cluster]:
    name = databases.create(template=template_database)
    kind, settings = Cluster, SETTINGS
    if request.param == DATABASE:
        kind, settings = ClusterWithoutBroker, SETTINGS | {"broker_url": DATABASE}
    with deployed(databases.server.url_of(name), kind, **settings) as deployment:
        yield deployment
    databases.drop(name)


def check(cluster: Cluster, seeds: Iterable[int]) -> Counter[str]:
    """Fail if a sequence breaks a rule; return the numbers of operations, checks and causes of waits."""
    counts: Counter[str] = Counter()
    reports = []
    for seed in seeds:
        sequence = Sequence(cluster, seed).run()
        counts += sequence.judge.counts
        if violations := sequence.judge.violations.values():
            reports += [f"seed {seed}:", *sequence.log, *map(str, violations), ""]
    assert not reports, "\n".join(reports)
    return counts


@pytest.mark.gate
@pytest.mark.ci_cases("broker")
@pytest.mark.slow
def test_few_sequences_break_no_rule(cluster: Cluster) -> None:
    counts = check(cluster, range(3))
    assert all(counts[name] for name in ("call", "slots", "limit", "overlap", "why", "oldest_wait")), counts


@pytest.mark.long
@pytest.mark.gate
def test_sequences_of_repaired_faults_break_no_rule(cluster: Cluster) -> None:
    check(cluster, SEEDS_OF_REPAIRED_FAULTS)


def test_many_sequences_break_no_rule(cluster: Cluster, search_seed: int) -> None:
    print(f"\n{dict(check(cluster, range(search_seed, search_seed + 10)))}")


@pytest.mark.long
def test_sequences_find_the_faults_of_release_0_6(databases: Databases) -> None:
    name = databases.create()
    # The first seeds save time. If the generator is changed, the search continues with the others.
    seeds = map(str, (0, 3, 10, 16, 21, 92, 101, *range(300)))
    command = [sys.executable, "-m", "tests.e2e.combined.backlogs", databases.server.url_of(name), *seeds]
    first_seeds: dict[str, int] = {}
    with subprocess.Popen(
        command, cwd=ROOT, env=os.environ | previous.unpack("a7d4fa77"), stdout=subprocess.PIPE
    ) as process:
        for result in map(json.loads, process.stdout):
            first_seeds = dict.fromkeys(result["violations"], result["seed"]) | first_seeds
            if first_seeds.keys() >= FAULTS_OF_RELEASE_0_6:
                process.kill()
                break
    databases.drop(name)
    print(f"\n{first_seeds}")
    assert first_seeds.keys() >= FAULTS_OF_RELEASE_0_6
