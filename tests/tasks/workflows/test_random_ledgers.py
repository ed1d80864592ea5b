"""Random programs on real workers and two shards, with messages, pauses, cancellations and resets at random points.

No effect happens twice, none begins after a cancellation or during a pause, and none is lost. `LEDGER_SEEDS=7,12`
repeats single programs; the timing of a run is not repeatable.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support import previous
from tests.support.paths import APPS
from tests.support.workflows import Incidents
from tests.tasks.workflows.ledger_drivers import IDENTITY_DRIVERS, Driver, FaultDriver

# The lease is short, because a worker does not extend the leases of a commit whose response it has lost.
FAULTS = {"TOCSIN_WORKFLOWS": "workflows.ledger_programs,workflows.commit_faults", "TOCSIN_RUN_LEASE": "10"}


def _wait_for_detached_children(incidents: Incidents) -> None:
    try:
        incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    except AssertionError:
        statement = "SELECT to_jsonb(r) FROM runs r WHERE finished_at IS NULL"
        shards = (incidents.platform.database, *incidents.other_shards)
        pytest.fail(f"runs have not ended: {[conn.execute(statement).fetchall() for conn in shards]}")


def check(
    incidents: Incidents, seeds: Iterable[int], kinds: Sequence[type[Driver]] = (Driver,), **env: str
) -> None:
    """Drive the programs concurrently on two workers, and check their ledgers."""
    for number in range(2):
        incidents.worker(
            **{"TOCSIN_WORKFLOWS": "workflows.ledger_programs", "FAULT_SEED": str(number), **env}
        )
    drivers = [kinds[seed % len(kinds)](incidents, seed) for seed in seeds]
    with ThreadPoolExecutor(30 if kinds[0].has_faults else 12) as pool:
        errors = [future.exception() for future in [pool.submit(driver.drive) for driver in drivers]]
    if not any(errors):
        _wait_for_detached_children(incidents)
    problems = {
        driver.tag: (violations, driver.program, driver.ledger.lines())
        for driver, error in zip(drivers, errors, strict=True)
        if (violations := [repr(error)] if error else driver.violations())
    }
    actions = sum((driver.actions + Counter(cancel=driver.is_cancelled) for driver in drivers), Counter())
    effects = sum(line.startswith("effect") for driver in drivers for line in driver.ledger.lines())
    print(f"\n{len(drivers)} programs, {effects} effects, {dict(actions)}, {len(problems)} with violations")
    if problems:
        print(incidents.platform.api.text("stderr")[-20_000:])
        pytest.fail("\n".join(f"{tag}: {problem}" for tag, problem in problems.items()))


@pytest.mark.gate
@pytest.mark.long
def test_no_effect_is_repeated_lost_or_begun_too_late(sharded_incidents: Incidents) -> None:
    chosen = os.environ.get("LEDGER_SEEDS")
    check(sharded_incidents, map(int, chosen.split(",")) if chosen else range(30))


def test_effects_of_further_programs(sharded_incidents: Incidents, search_seed: int) -> None:
    check(sharded_incidents, range(search_seed, search_seed + 250))


def test_slow_commits_in_further_programs(sharded_incidents: Incidents, search_seed: int) -> None:
    modules = "workflows.ledger_programs,workflows.slow_commits"
    first = search_seed + 250  # the IDs of the previous test's programs remain in the second shard
    check(sharded_incidents, range(first, first + 100), TOCSIN_WORKFLOWS=modules)


@pytest.mark.gate
@pytest.mark.long
def test_same_work_keeps_its_key_and_other_work_never_gets_it(incidents: Incidents) -> None:
    check(incidents, range(24), IDENTITY_DRIVERS)


def test_identity_in_further_programs(incidents: Incidents, search_seed: int) -> None:
    check(incidents, range(search_seed, search_seed + 100), IDENTITY_DRIVERS)


@pytest.mark.slow
def test_faults_at_commits_lose_no_request(incidents: Incidents) -> None:
    check(incidents, range(30), (FaultDriver,), **FAULTS)
    faults = Counter(incidents.ledger("faults").lines())
    print(dict(faults))
    assert {fault.split()[-1] for fault in faults} == {"failed", "unconfirmed", "frozen"}


def test_faults_in_further_programs(incidents: Incidents, search_seed: int) -> None:
    check(incidents, range(search_seed, search_seed + 100), (FaultDriver,), **FAULTS)


@pytest.mark.long
@pytest.mark.layouts("command")  # of an earlier release
def test_faults_find_the_lost_request_of_release_0_5(incidents: Incidents) -> None:
    path = f"{previous.unpack('7b7bb463')['PYTHONPATH']}:{APPS}"
    with pytest.raises(pytest.fail.Exception, match="a workflow waits for nothing"):
        # The defect depends on timing, and 200 programs can miss it.
        check(incidents, range(600), (FaultDriver,), **FAULTS, PYTHONPATH=path)
