"""End to end on real services: jobs are created over REST, fired, executed and listed in the history."""

from __future__ import annotations

from datetime import datetime, timedelta
from itertools import pairwise

import pytest

from tests.support.leases import LONG_LEASES
from tests.support.platform import Platform
from tests.support.receiver import Receiver


def check_a_job_runs_at_its_times(platform: Platform, receiver: Receiver) -> None:
    platform.node()
    platform.worker()
    job = platform.create("every-second", f"{receiver.url}/ok", schedule={"every": "1s"})
    receiver.wait_for(lambda request: request.path.startswith("/ok"), count=4)
    runs = platform.quiet(job)
    assert {run["status"] for run in runs} == {"succeeded"}
    scheduled_times = [run["nominalTime"] for run in runs]
    assert scheduled_times == sorted(scheduled_times)
    seconds = {run["nominalTime"][17:19] for run in runs}
    assert len(seconds) == len(runs) >= 4, "one run a second"
    assert {request.key for request in receiver.requests()} == {run["runId"] for run in runs}
    assert all(run["latenessSec"] >= 0 for run in runs)
    first_run = platform.run(runs[0]["runId"])
    assert [a["attempt"] for a in first_run["attempts"]] == [1]
    assert first_run["output"]["size"] == len(b"ok")


@pytest.mark.usefixtures("rabbitmq_vhost")
def test_on_rabbitmq(platform: Platform, receiver: Receiver) -> None:
    check_a_job_runs_at_its_times(platform, receiver)


@pytest.mark.slow
def test_on_the_embedded_broker(embedded_platform: Platform, receiver: Receiver) -> None:
    check_a_job_runs_at_its_times(embedded_platform, receiver)


@pytest.mark.slow
def test_failing_run_is_retried_and_its_attempts_are_there_to_see(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform = shared_platform
    platform.worker()
    job = platform.create(
        "flaky", f"{receiver.url}/status/503?times=2", retryPolicy={"maxAttempts": 4, "initial": "100ms"}
    )
    run = platform.wait_for_end(platform.trigger(job))
    assert run["status"] == "succeeded"
    assert [(a["attempt"], a["httpStatus"]) for a in run["attempts"]] == [(1, 503), (2, 503), (3, 200)]
    assert [r.headers["tocsin-attempt"] for r in receiver.requests()] == ["1", "2", "3"]
    assert len({r.key for r in receiver.requests()}) == 1, "one idempotency key for all attempts"

    again = platform.client.post(f"/runs/{run['runId']}/retry")
    assert again.status_code == 202
    rerun = platform.wait_for_end(again.json()["runId"])
    assert (rerun["origin"], rerun["rerunOf"]) == ("rerun", run["runId"])


@pytest.mark.slow
def test_backfill_runs_past_times_once_each(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    job = platform.create(
        "daily", f"{receiver.url}/ok", schedule={"cron": "0 5 * * *", "timeZone": "Asia/Tokyo"}
    )
    today = platform.now().date()
    days = {"from": f"{today - timedelta(days=9)}", "to": f"{today - timedelta(days=3)}"}
    started = platform.client.post(f"/jobs/{job}/backfills", json=days).json()
    requests = receiver.wait_for(lambda request: request.path.startswith("/ok"), count=7)
    sent_times = [request.headers["tocsin-nominal-time"] for request in requests]
    times = [datetime.fromisoformat(time["nominalTime"]) for time in started["times"]]
    assert sorted(sent_times) == [f"{time:%Y-%m-%dT%H:%M:%SZ}" for time in times]
    path = f"/backfills/{started['backfillId']}"
    ended = platform.wait(lambda: it if (it := platform.client.get(path).json())["endedAt"] else None)
    assert (ended["state"], ended["succeeded"], ended["total"]) == ("ended", 7, 7)


def test_worker_killed_in_mid_run_costs_an_attempt_not_the_run(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform = shared_platform
    worker = platform.worker()
    job = platform.create("held", f"{receiver.url}/hold", retryPolicy={"maxAttempts": 3, "initial": "0s"})
    run_id = platform.trigger(job)
    receiver.wait_for(lambda request: request.key == run_id, count=1)
    worker.kill()
    platform.worker()
    receiver.wait_for(lambda request: request.key == run_id, count=2)
    receiver.release()
    run = platform.wait_for_end(run_id)
    assert (run["status"], run["attempt"]) == ("succeeded", 2)
    assert run["attempts"][0]["reason"] == "lease_expired"
    assert [r.headers["tocsin-attempt"] for r in receiver.requests(lambda r: r.key == run_id)] == ["1", "2"]


@pytest.mark.slow
def test_cancel_reaches_a_running_attempt(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    job = platform.create("held", f"{receiver.url}/hold")
    run_id = platform.trigger(job)
    receiver.wait_for(lambda request: request.key == run_id, count=1)
    assert platform.client.post(f"/runs/{run_id}/cancel", json={}).status_code == 202
    assert platform.wait_for_end(run_id)["status"] == "cancelled"


POINTS = [
    "after-commit-before-publish",
    "after-publish-before-confirm",
    "after-confirm-before-watermark",
]


@pytest.mark.slow
@pytest.mark.parametrize("point", POINTS)
def test_node_killed_at_a_crash_point_misses_nothing(
    platform: Platform, receiver: Receiver, point: str
) -> None:
    first = platform.node(TOCSIN_CRASH_AT=point)
    at = (platform.now() + timedelta(seconds=2)).isoformat()
    jobs = [platform.create(f"at-{n}", f"{receiver.url}/ok", schedule={"at": at}) for n in range(20)]
    assert first.wait() == -9, "the node must die where it was told to"
    platform.node()
    # The worker starts only now, so that a message that was published twice is in the queue twice.
    platform.worker()
    receiver.wait_for(lambda request: request.path == "/ok", count=20)
    runs = [platform.wait(lambda job=job: platform.runs(job, status="succeeded")) for job in jobs]
    assert [len(r) for r in runs] == [1] * 20
    # The message may be delivered twice, but the run must execute once.
    platform.wait(
        lambda: not platform.database.execute("SELECT 1 FROM runs WHERE status <> 'succeeded'").fetchall()
    )
    assert len(receiver.requests()) == 20
    assert len({r.key for r in receiver.requests()}) == 20


def _spans(platform: Platform, job: str) -> list[tuple[str, str]]:
    return sorted(
        (run["startedAt"], run["finishedAt"]) for run in platform.runs(job) if run["status"] == "succeeded"
    )


@pytest.mark.slow
def test_overlap_policies_while_runs_overlap(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    slow = f"{receiver.url}/slow?seconds=1.4"
    jobs = {
        policy: platform.create(
            policy, slow, schedule={"every": "1s"}, concurrency={"overlap": policy, "queueLimit": 2}
        )
        for policy in ("skip", "queue", "allow")
    }
    # The queue is full once it has recorded a skip; by then the others have met overlaps, too.
    platform.wait(lambda: platform.runs(jobs["queue"], status="skipped"))
    platform.quiet(*jobs.values())

    for policy in ("skip", "queue"):
        spans = _spans(platform, jobs[policy])
        assert len(spans) >= 2
        assert all(earlier[1] <= later[0] for earlier, later in pairwise(spans)), f"{policy}: runs overlapped"
    assert {r["reason"] for r in platform.runs(jobs["skip"], status="skipped")} == {"overlap"}
    assert {r["reason"] for r in platform.runs(jobs["queue"], status="skipped")} == {"queue_full"}
    allowed = _spans(platform, jobs["allow"])
    assert any(earlier[1] > later[0] for earlier, later in pairwise(allowed)), "allow: nothing overlapped"
    assert platform.runs(jobs["allow"], status="skipped") == []


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "runs"), [("all", 4), ("latest", 1), ("none", 0)])
def test_job_that_begins_in_the_past(
    shared_platform: Platform, receiver: Receiver, mode: str, runs: int
) -> None:
    platform = shared_platform
    platform.worker()
    start = platform.now().replace(microsecond=0) - timedelta(minutes=95)
    job = platform.create(
        "past",
        f"{receiver.url}/ok",
        schedule={"every": "30m", "anchor": start.isoformat(), "start": start.isoformat()},
        catchUp=mode,
    )
    next_run = start + timedelta(minutes=120)
    platform.wait(
        lambda: datetime.fromisoformat(platform.client.get(f"/jobs/{job}").json()["nextRunAt"]) == next_run
    )
    platform.wait(lambda: len(platform.runs(job, status="succeeded")) == runs)
    scheduled_times = [start + timedelta(minutes=30 * n) for n in range(4)]
    kept = scheduled_times[4 - runs :]
    assert [datetime.fromisoformat(r["nominalTime"]) for r in platform.runs(job)] == kept
    gaps = platform.database.execute("SELECT first_at, last_at, count FROM gaps").fetchall()
    dropped = scheduled_times[: 4 - runs]
    assert gaps == ([(dropped[0], dropped[-1], len(dropped))] if dropped else [])


@pytest.fixture(params=["postgres", "zookeeper"])
def coordinator(request: pytest.FixtureRequest) -> str:
    """Return a value for TOCSIN_COORDINATOR."""
    return "postgres" if request.param == "postgres" else str(request.getfixturevalue("zookeeper"))


@pytest.mark.slow
def test_nodes_share_the_partitions_and_take_over_from_a_dead_one(
    platform: Platform, receiver: Receiver, coordinator: str
) -> None:
    # Only the node that is killed has a lease that expires by time.
    first = platform.node(TOCSIN_COORDINATOR=coordinator, TOCSIN_NODE_LEASE="4")
    second = platform.node(TOCSIN_COORDINATOR=coordinator)
    platform.worker()

    def owners() -> dict[str, int]:
        rows = platform.database.execute("SELECT owner, count(*) FROM partitions GROUP BY owner").fetchall()
        return dict(rows)

    platform.wait(lambda: len(owners()) == 2 and min(owners().values()) > 400)
    jobs = [platform.create(f"second-{n}", f"{receiver.url}/ok", schedule={"every": "1s"}) for n in range(10)]
    receiver.wait_for(lambda request: request.path == "/ok", count=20)
    first.kill()
    platform.wait(lambda: list(owners().values()) == [1024])
    receiver.wait_for(lambda request: request.path == "/ok", count=len(receiver.requests()) + 30)
    second.terminate()
    assert second.returncode == 0
    assert owners() == {None: 1024}, "a node that is told to stop gives its partitions up"
    platform.wait(lambda: not [job for job in jobs for r in platform.runs(job) if r["status"] != "succeeded"])
    for job in jobs:
        seconds = [datetime.fromisoformat(run["nominalTime"]) for run in platform.runs(job)]
        assert all(b - a == timedelta(seconds=1) for a, b in pairwise(seconds)), "a second is missing"
    keys = [request.key for request in receiver.requests(lambda request: request.path == "/ok")]
    assert len(keys) == len(set(keys)), "a run was executed twice"


@pytest.mark.gate
@pytest.mark.long
def test_stopping_a_node_delays_no_run(platform: Platform, receiver: Receiver, coordinator: str) -> None:
    first = platform.node(TOCSIN_COORDINATOR=coordinator)
    platform.node(TOCSIN_COORDINATOR=coordinator)
    platform.worker()
    begin = platform.now().replace(microsecond=0)
    for n in range(50):  # spread over the second, so that some are due while the partitions move
        anchor = (begin + timedelta(milliseconds=20 * n)).isoformat(timespec="milliseconds")
        platform.create(f"at-{n}", f"{receiver.url}/ok", schedule={"every": "1s", "anchor": anchor})
    receiver.wait_for(lambda request: request.path == "/ok", count=100)
    stopped_at = platform.now()
    assert first.terminate() == 0
    receiver.wait_for(lambda request: request.path == "/ok", count=len(receiver.requests()) + 150)
    row = platform.database.execute(
        "SELECT count(*), max(fired_at - scheduled_at) FROM runs WHERE scheduled_at > %s AND fired_at IS NOT NULL",
        (stopped_at - timedelta(seconds=1),),
    ).fetchone()
    assert row is not None
    print(f"{coordinator}: latest of {row[0]} runs around a SIGTERM: {row[1].total_seconds():.3f} s")
    assert row[0] > 100
    # The next renewal is due after a quarter of the lease, so an expiry takes at least three quarters.
    lease = timedelta(seconds=int(LONG_LEASES["TOCSIN_NODE_LEASE"]))
    assert row[1] < lease * 3 / 4, "it waited for the lease; `make failover` measures how fast it is"
