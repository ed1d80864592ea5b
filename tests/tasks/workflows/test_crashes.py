"""Workers that die, stop, or lack code: other workers continue without repeating activities needlessly."""

from __future__ import annotations

import os
import signal
from typing import Any

import pytest

from tests.support.workflows import NEXT, Shop
from tests.tasks.workflows.results import ended, result_of
from tocsin.runtime.crash_points import POINTS

WORKERS = [name for name in POINTS if name.startswith(("step-", "activity-", "attempt-"))]


@pytest.mark.slow
@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("half", [0, 1])
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_workers_can_die_at_every_crash_point(shop: Shop, half: int) -> None:
    """Continue one workflow on a sequence of workers, each of which dies at another crash point."""
    points = WORKERS[half::2]
    run = shop.start("long_way", 2 * len(points))
    for name in points:
        assert shop.run_worker_until_it_dies(TOCSIN_CRASH_AT=f"{name}:2") == -signal.SIGKILL, name
    shop.worker()
    assert result_of(ended(shop, run)) == 3 * 2 * len(points)
    calls = [request.path for request in shop.receiver.requests()]
    steps = [f"/ok?number={3 * n + add}" for n in range(2 * len(points)) for add in (0, 1)]
    assert set(steps) <= set(calls), "an activity was left out"


def _start(shop: Shop, name: str, *args: Any) -> str:
    """Start a workflow of the next release; return its run ID."""
    task = {"workflow": {"name": f"workflows.shop_next.{name}", "args": args}}
    answer = shop.platform.client.post("/jobs", json={"name": f"{name}-{len(shop.started)}", "task": task})
    assert answer.status_code == 201, answer.text
    shop.started.append(answer.json()["jobId"])
    return shop.platform.trigger(shop.started[-1])


def _calls(shop: Shop) -> list[str]:
    return [request.path for request in shop.receiver.requests()]


@pytest.mark.gate
@pytest.mark.long
def test_new_code_is_passed_on_to_workers_that_have_it(shop: Shop) -> None:
    shop.worker()
    shop.worker()
    shop.worker(**NEXT)
    runs = [_start(shop, "audited", 12) for _ in range(5)]
    for run in runs:
        assert result_of(ended(shop, run)) == [2 if order % 3 == 0 else 1 for order in range(12)]
    assert len(_calls(shop)) == 5 * (12 + 4)


@pytest.mark.slow
def test_workflow_without_a_suitable_worker_reports_it_and_waits(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "audited", 1)
    message = "workflow workflows.shop_next.audited is unknown"
    waiting = shop.platform.wait(
        lambda: r if message in ((r := shop.platform.run(run))["error"] or "") else None
    )
    assert waiting["status"] in ("scheduled", "queued")
    shop.worker(**NEXT)
    assert result_of(ended(shop, run)) == [2]


@pytest.mark.slow
def test_activity_with_one_attempt_is_never_repeated(shop: Shop) -> None:
    run = _start(shop, "survives", "transfer")
    assert shop.run_worker_until_it_dies(**NEXT) == 5
    shop.worker(**NEXT)
    assert result_of(ended(shop, run)) == "lease_expired"
    assert _calls(shop) == ["/ok?transfer=1"]


@pytest.mark.gate
@pytest.mark.long
def test_execution_that_died_with_its_worker_counts(shop: Shop) -> None:
    run = _start(shop, "survives", "kill_once")
    assert shop.run_worker_until_it_dies(**NEXT) == 5
    shop.worker(**NEXT)
    assert result_of(ended(shop, run)) == 2
    assert _calls(shop) == ["/ok?attempt=1", "/ok?attempt=2"]


@pytest.mark.slow
def test_worker_that_is_stopped_repeats_no_activity(shop: Shop) -> None:
    first = shop.worker(**NEXT)
    run = _start(shop, "waits_for_held")
    shop.receiver.wait_for(count=1)
    os.kill(first.pid, signal.SIGTERM)
    first.wait_for_line("worker_draining")
    shop.worker(**NEXT)
    shop.receiver.release()
    assert result_of(ended(shop, run)) == 1
    assert _calls(shop).count("/hold") == 1


@pytest.mark.slow
def test_short_heartbeat_notices_the_death_of_the_worker(shop: Shop) -> None:
    slow = NEXT | {"TOCSIN_RUN_LEASE": "1800", "TOCSIN_HEARTBEAT_INTERVAL": "600"}  # longer than any wait
    first = shop.worker(**slow)
    run = _start(shop, "watched")
    shop.receiver.wait_for(count=1)
    # The activity is a separate run whose lease has been renewed.
    renewed = "SELECT 1 FROM runs WHERE own IS NOT NULL AND lease_expires_at > started_at + interval '3.5 s'"
    shop.platform.wait(lambda: shop.platform.database.execute(renewed).fetchone())
    first.kill()
    shop.worker(**slow)
    shop.receiver.wait_for(count=2)
    assert result_of(ended(shop, run)) == 2
