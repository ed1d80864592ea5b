"""Taking the whole cluster out of service misses nothing; taking a worker out loses none of its runs."""

from __future__ import annotations

from collections import Counter
from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.e2e import workflow_load
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tocsin_cli.main import run as tocsin

EVERY_SECOND = {"schedule": {"every": "1s"}}
JOBS = 20
HALTED = timedelta(seconds=14)  # longer than the shortest catch-up window


def command(platform: Platform, *arguments: str) -> None:
    assert tocsin([*arguments, "--server", str(platform.client.base_url)]) == 0


def occurrences(platform: Platform, job: str, runs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the outcomes of the scheduled times between the first run and the last."""
    span = {"from": runs[0]["nominalTime"], "to": runs[-1]["nominalTime"], "limit": 500}
    answer = platform.client.get(f"/jobs/{job}/occurrences", params=span)
    assert answer.status_code == 200, answer.text
    return list(answer.json()["items"])


def seconds_between(first: str, last: str) -> int:
    """Return the number of scheduled times, both ends included."""
    return round((datetime.fromisoformat(last) - datetime.fromisoformat(first)).total_seconds()) + 1


@pytest.mark.slow
def test_maintenance_fires_nothing_and_misses_nothing(platform: Platform, receiver: Receiver) -> None:
    url = f"{receiver.url}/ok"
    jobs = [platform.create(f"tick-{number}", url, **EVERY_SECOND) for number in range(JOBS)]
    strict = platform.create("strict", url, **EVERY_SECOND, catchUp={"mode": "none", "window": "10s"})
    orders = workflow_load.start(platform)
    node = platform.node()
    platform.worker(**workflow_load.environment())
    platform.wait(lambda: all(len(platform.runs(job)) >= 2 for job in (jobs[0], strict)))

    command(platform, "maintenance", "on", "--reason", "new disks")
    node.wait_for_line("firing_halted")
    halted = platform.now()
    by_hand = platform.trigger(jobs[0])
    platform.wait(lambda: platform.now() - halted > HALTED)
    fired = "SELECT count(*) FROM runs WHERE fired_at > %s AND attempt = 1"
    assert platform.database.execute(fired, (halted,)).fetchone() == (0,)
    assert platform.run(by_hand)["status"] == "scheduled"
    assert platform.client.get("/maintenance").json()["reason"] == "new disks"

    command(platform, "maintenance", "off")
    node.wait_for_line("firing_resumed")
    assert platform.wait_for_end(by_hand)["status"] == "succeeded"
    back = platform.now()
    platform.wait(lambda: all(_latest(platform, job) > back for job in (*jobs, strict)))
    workflow_load.judge(platform, orders)

    runs = platform.quiet(*jobs, strict)
    for job in jobs:
        scheduled_runs = [run for run in platform.runs(job) if run["origin"] == "schedule"]
        times = [run["nominalTime"] for run in scheduled_runs]
        assert len(times) == len(set(times)) == seconds_between(times[0], times[-1])
    kept = platform.runs(strict)
    gaps = [item for item in occurrences(platform, strict, kept) if item["outcome"] == "gap"]
    missed = sum(item.get("count", 1) for item in gaps)
    assert missed >= HALTED.total_seconds() - 1
    assert len(kept) + missed == seconds_between(kept[0]["nominalTime"], kept[-1]["nominalTime"])
    calls = Counter(request.key for request in receiver.requests())
    assert calls == dict.fromkeys((run["runId"] for run in runs), 1)


def _latest(platform: Platform, job: str) -> datetime:
    return datetime.fromisoformat(platform.runs(job)[-1]["nominalTime"])


def started(platform: Platform) -> tuple[Process, str]:
    """Start a worker and return it with its ID."""
    worker = platform.worker()
    return worker, worker.wait_for_line(r"worker_ready worker=(\S+)")[1]


def test_worker_goes_out_of_service(platform: Platform, receiver: Receiver) -> None:
    held = platform.create("held", f"{receiver.url}/hold")
    quick = platform.create("quick", f"{receiver.url}/ok")
    platform.node()
    first, first_id = started(platform)
    long = platform.trigger(held)
    receiver.wait_for()
    second, second_id = started(platform)

    command(platform, "worker", "cordon", first_id)
    first.wait_for_line("worker_duty duty=cordoned")
    assert _workers_of(platform, quick) == {second_id}
    command(platform, "worker", "uncordon", first_id)
    first.wait_for_line("worker_duty duty=serving")
    command(platform, "worker", "drain", second_id)
    assert second.wait() == 0
    assert _workers_of(platform, quick) == {first_id}

    command(platform, "worker", "drain", first_id)
    first.wait_for_line("worker_duty duty=draining")
    assert platform.run(long)["status"] == "running"
    receiver.release()
    assert first.wait() == 0
    assert platform.run(long)["status"] == "succeeded"


def _workers_of(platform: Platform, job: str) -> set[str]:
    """Execute 50 runs and return the workers that ran them."""
    runs = [platform.wait_for_end(run) for run in [platform.trigger(job) for _ in range(50)]]
    assert {run["status"] for run in runs} == {"succeeded"}
    return {run["attempts"][-1]["worker"] for run in runs}


def queue(platform: Platform, tier: str) -> dict[str, Any]:
    (tier_queue,) = [item for item in platform.client.get("/queues").json()["items"] if item["tier"] == tier]
    return dict(tier_queue)


@pytest.mark.slow
def test_waiting_runs_are_reported_by_tier(platform: Platform, receiver: Receiver) -> None:
    """The messages are in the broker, until a worker with one slot moves four of them to the database."""
    platform.create("slow", f"{receiver.url}/hold", tier="batch")
    platform.node()
    runs = [platform.trigger("name:slow") for _ in range(5)]
    platform.wait(lambda: queue(platform, "batch")["messages"] == 5)
    stats = queue(platform, "batch")
    assert (stats["unacknowledged"], stats["workers"], stats["names"]) == (
        0,
        0,
        ["tocsin.batch", "tocsin.batch._quiet"],
    )
    assert stats["oldestSec"] > 0
    platform.worker(TOCSIN_WORKER_SLOTS="1")
    receiver.wait_for()
    platform.wait(lambda: (stats := queue(platform, "batch"))["messages"] == 0 and stats["workers"] == 1)
    stats = queue(platform, "batch")
    assert (stats["waiting"], stats["unacknowledged"]) == (4, 4)
    receiver.release()
    for run_id in runs:
        platform.wait_for_end(run_id)
    stats = queue(platform, "batch")
    assert (stats["messages"], stats["unacknowledged"], stats["oldestSec"]) == (0, 0, None)
    command(platform, "queue", "list")


@pytest.mark.slow
def test_maintenance_works_on_the_embedded_broker(
    embedded_platform: Platform,
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The doctor and the queue report work on the broker that `tocsin dev` uses."""
    platform = embedded_platform
    platform.node()
    platform.create("quick", f"{receiver.url}/ok")
    platform.trigger("name:quick")
    platform.wait(lambda: queue(platform, "default")["messages"] == 1)
    platform.worker()
    platform.wait(lambda: queue(platform, "default")["workers"] == 1)
    monkeypatch.setenv("TOCSIN_DATABASE_URL", platform.database_url)
    monkeypatch.setenv("TOCSIN_BROKER_URL", platform.broker_url)
    assert tocsin(["doctor"]) == 0, capsys.readouterr().out
