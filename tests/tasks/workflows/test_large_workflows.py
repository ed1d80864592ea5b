"""Long histories are read in pages, and large fan-outs are stored and cancelled in parts."""

from __future__ import annotations

import pytest

from tests.support.process_table import cpu_seconds
from tests.support.workflows import Incidents

pytestmark = pytest.mark.slow


def _cpu_seconds(*pids: int) -> float:
    return sum(map(cpu_seconds, pids))


def _continue_cold(incidents: Incidents, steps: int) -> float:
    """Let a new worker continue a chain; return the CPU seconds of that worker and its database sessions."""
    worker, tag = incidents.worker(), f"chain-{steps}"
    run = incidents.start("chain", steps, tag=tag)
    incidents.platform.wait(incidents.ledger(tag).lines, timeout=1800)
    incidents.wait_for(run)
    worker.stop()
    worker = incidents.worker()
    incidents.outcome(incidents.start("payout", tag=f"warm-up-{steps}"))
    sessions = "SELECT pid FROM pg_stat_activity WHERE application_name = 'tocsin worker' AND datname = current_database()"

    def used() -> float:
        return _cpu_seconds(worker.pid, *(pid for (pid,) in incidents.platform.database.execute(sessions)))

    before = used()
    incidents.post(f"/{run}/signal", name="proceed")
    assert incidents.outcome(run) == steps
    seconds = used() - before
    worker.stop()
    return seconds


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_cold_worker_continues_a_history_of_several_pages(incidents: Incidents) -> None:
    _continue_cold(incidents, 1100)


@pytest.mark.long
def test_replay_may_take_longer_than_one_step_and_than_a_workflow_task(incidents: Incidents) -> None:
    worker = incidents.worker()
    task = {"name": "workflows.incidents.computes", "args": ["computes"], "limits": []}
    job = incidents.platform.client.post(
        "/jobs", json={"name": "computes", "timeoutSec": 1, "task": {"workflow": task}}
    )
    run = incidents.platform.trigger(job.json()["jobId"])
    incidents.wait_for(run)
    worker.stop()
    incidents.ledger("computes").fix()
    worker = incidents.worker()
    incidents.post(f"/{run}/signal", name="proceed")
    assert incidents.outcome(run) == "replayed"
    assert "lease_lost" not in worker.text()


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_cold_worker_continues_the_longest_history(incidents: Incidents) -> None:
    short, long = _continue_cold(incidents, 2498), _continue_cold(incidents, 24_997)
    print(f"\nCPU for 5,000 events: {short:.2f} s; for 50,000: {long:.2f} s; ratio {long / short:.1f}")


@pytest.mark.long
@pytest.mark.parametrize("items", [1500, pytest.param(20_000, marks=pytest.mark.long)])
def test_fan_out_completes_across_a_restart(incidents: Incidents, items: int) -> None:
    worker = incidents.worker()
    run = incidents.start("fan_out", items)
    incidents.platform.wait(lambda: incidents.count("own IS NOT NULL"))
    worker.kill()
    worker = incidents.worker()
    incidents.platform.wait(lambda: incidents.count("status = 'succeeded'") > items / 2)
    worker.stop()
    incidents.worker()
    assert incidents.outcome(run) == items * (items + 1) // 2
    assert incidents.count("kind = 'activity_wanted'", "workflow_events") == items


def test_another_worker_stores_the_remainder_of_a_workflow_task(incidents: Incidents) -> None:
    crashing = incidents.worker(TOCSIN_CRASH_AT="part-stored")
    run = incidents.start("fan_out", 700)
    crashing.wait()
    assert incidents.count("own IS NOT NULL") == 499
    incidents.worker()
    assert incidents.outcome(run) == 700 * 701 // 2


@pytest.mark.parametrize("items", [1500, pytest.param(20_000, marks=pytest.mark.long)])
@pytest.mark.parametrize("request_", ["terminate", "cancel"])
def test_fan_out_can_be_ended(incidents: Incidents, request_: str, items: int) -> None:
    incidents.worker()
    run = incidents.start("fan_out", items, "absent")
    incidents.platform.wait(lambda: incidents.count("own IS NOT NULL") == items)
    began = incidents.platform.now()
    assert "runId" in incidents.post(f"/{run}/{request_}")
    assert incidents.outcome(run) == "cancelled on request"
    print(f"\n{request_} of {items} activities: {(incidents.platform.now() - began).total_seconds():.1f} s")
    assert incidents.count("status = 'cancelled'") == items + 1
    assert incidents.count("true", "workflow_inbox") == 0
