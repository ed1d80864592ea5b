"""Shared concurrency limits on the whole platform, verified by the requests that the target receives."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import manual_runs
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tocsin.ids import partition_of_name


def states(platform: Platform) -> dict[str, int]:
    """Return the number of runs in each state."""
    return dict(platform.database.execute("SELECT status, count(*) FROM runs GROUP BY 1").fetchall())


def until(platform: Platform, wanted: dict[str, int]) -> None:
    """Wait until the run counts per state match exactly."""
    seen: list[dict[str, int]] = []

    def there() -> bool:
        seen[:] = [states(platform)]
        return seen[0] == wanted

    try:
        platform.wait(there)
    except AssertionError as error:
        raise AssertionError(f"{seen[0]} instead of {wanted}") from error


@pytest.mark.slow
def test_key_limited_to_five_never_has_six_and_holds_no_slot(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform = shared_platform
    platform.worker(TOCSIN_WORKER_SLOTS="8")
    url = f"{receiver.url}/slow?seconds=0.02"
    for name in ("one", "other"):
        platform.create(name, url, concurrency={"key": "partner", "max": 5})
    manual_runs.start(platform.database, 150)
    free = platform.create("free", f"{receiver.url}/ok")
    platform.wait(lambda: states(platform).get("succeeded", 0) > 20)

    run = platform.wait_for_end(platform.trigger(free))
    assert run["status"] == "succeeded"
    assert states(platform)["waiting"] > 100, "it did not wait for them"
    until(platform, {"succeeded": 301})
    calls = receiver.requests(lambda request: request.path.startswith("/slow"))
    assert len({call.key for call in calls}) == len(calls) == 300
    assert max(call.at_once for call in calls) == 5


def test_rate_limits_starts_per_minute(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    job = platform.create("rated", f"{receiver.url}/ok", concurrency={"perMinute": 3})
    for _ in range(5):
        platform.trigger(job)
    until(platform, {"succeeded": 3, "waiting": 2})
    # The minute has passed.
    platform.database.execute("UPDATE permits SET granted_at = granted_at - interval '1 minute'")
    until(platform, {"succeeded": 5})


@pytest.mark.slow
def test_quota_limits_concurrent_runs_of_a_team(
    platform: Platform, receiver: Receiver, tmp_path: Path
) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("quotas: {teams: {default: {runsAtOnce: 2}}}")
    platform.node(TOCSIN_POLICY_FILE=str(policy))
    platform.worker()
    jobs = [platform.create(f"job-{n}", f"{receiver.url}/hold") for n in range(4)]
    for job in jobs:
        platform.trigger(job)
    until(platform, {"running": 2, "waiting": 2})
    receiver.wait_for(lambda request: request.path == "/hold", count=2)
    receiver.release()
    until(platform, {"succeeded": 4})
    assert max(call.at_once for call in receiver.requests()) == 2


@pytest.mark.gate
@pytest.mark.long
def test_quota_limits_starts_per_minute_and_output_size_of_a_team(
    platform: Platform, receiver: Receiver, tmp_path: Path
) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("quotas: {default: {runsPerMinute: 3, outputBytes: 1}}")
    platform.node(TOCSIN_POLICY_FILE=str(policy))
    platform.worker(TOCSIN_POLICY_FILE=str(policy))
    runs = [platform.trigger(platform.create(f"job-{n}", f"{receiver.url}/ok")) for n in range(5)]
    until(platform, {"succeeded": 3, "waiting": 2})
    platform.database.execute("UPDATE permits SET granted_at = granted_at - interval '1 minute'")
    until(platform, {"succeeded": 5})
    assert {(run["output"]["size"], run["output"]["truncated"]) for run in map(platform.run, runs)} == {
        (2, True)
    }


@pytest.mark.slow
def test_node_that_dies_while_granting_a_permit_loses_no_permit(
    platform: Platform, receiver: Receiver
) -> None:
    platform.worker()
    first = platform.node(TOCSIN_CRASH_AT="after-permit-before-admission")
    job = platform.create("keyed", f"{receiver.url}/ok", concurrency={"key": "k"})
    run = platform.trigger(job)
    assert first.wait() == -9
    assert states(platform) == {"waiting": 1}
    platform.node()
    assert platform.wait_for_end(run)["status"] == "succeeded"
    assert platform.wait_for_end(platform.trigger(job))["status"] == "succeeded", "its permit was given back"


@pytest.mark.slow
def test_newest_run_replaces_one_that_a_worker_has(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    job = platform.create("newest", f"{receiver.url}/hold", concurrency="cancel_running")
    old = platform.trigger(job)
    receiver.wait_for(lambda request: request.key == old, count=1)
    new = platform.trigger(job)
    receiver.wait_for(lambda request: request.key == new, count=1)
    receiver.release()
    assert platform.wait_for_end(new)["status"] == "succeeded"
    assert platform.run(old)["status"] == "cancelled"


@pytest.mark.gate
@pytest.mark.long
def test_limit_holds_for_all_shards_together(
    sharded: str, shard_urls: list[str], private_broker: str, receiver: Receiver
) -> None:
    with Platform(sharded, private_broker, watched=shard_urls[0]) as platform:
        platform.node()
        platform.worker()
        url = f"{receiver.url}/slow?seconds=0.05"
        names = [f"job-{n}" for n in range(8)]
        assert {partition_of_name("default", name) < 512 for name in names} == {True, False}, "on both shards"
        jobs = [platform.create(name, url, concurrency={"key": "k", "max": 2}) for name in names]
        runs = [platform.trigger(job) for _ in range(3) for job in jobs]
        assert {platform.wait_for_end(run)["status"] for run in runs} == {"succeeded"}
        assert max(call.at_once for call in receiver.requests()) == 2


@pytest.mark.long
@pytest.mark.gate
def test_busy_team_without_any_limit_holds_up_no_team_and_no_higher_tier(
    platform: Platform, receiver: Receiver
) -> None:
    platform.worker(TOCSIN_WORKER_SLOTS="4")
    platform.create("busy", f"{receiver.url}/slow?seconds=0.05")
    manual_runs.start(platform.database, 400)
    critical = platform.create("higher-tier", f"{receiver.url}/ok", tier="critical")
    original_client, platform.client = platform.client, platform.api_with(TOCSIN_NAMESPACE="other")
    single = platform.create("single", f"{receiver.url}/ok")
    platform.node()
    platform.wait(lambda: states(platform).get("succeeded", 0) > 10)
    assert platform.wait_for_end(platform.trigger(single))["status"] == "succeeded"
    platform.client = original_client
    assert platform.wait_for_end(platform.trigger(critical))["status"] == "succeeded"
    assert states(platform).get("queued", 0) > 200, "neither the team nor the tier waited for them"
    until(platform, {"succeeded": 402})
