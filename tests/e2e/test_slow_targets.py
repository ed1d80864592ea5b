"""A target that hangs delays only its own runs, and these wait without a slot, an attempt or a timeout."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.support.command_line import tocsin
from tests.support.patience import eventually
from tests.support.receiver import Receiver

SMALL = {"TOCSIN_WORKER_SLOTS": "10", "TOCSIN_HEARTBEAT_INTERVAL": "0.2"}  # also a prefetch window of 10
SHARE = 8  # of one target in the default tier
ONCE = {"retryPolicy": {"maxAttempts": 1}}


@pytest.fixture
def hanging(tmp_path):
    with Receiver(tmp_path / "hanging.jsonl") as receiver:
        yield receiver


def stored(platform):
    return platform.database.execute("SELECT FROM overflow WHERE taken_until IS NULL").rowcount


def hang(platform, hanging, count, running=SHARE):
    """Start runs for the hanging target; return them when all are running or stored."""
    job = platform.create("hanging", f"{hanging.url}/hold", concurrency="allow", timeout="1h", **ONCE)
    runs = [platform.trigger(job) for _ in range(count)]
    hanging.wait_for(count=running)
    eventually(lambda: stored(platform) == count - running)
    return runs


def test_other_hosts_are_called_while_one_hangs(shared_platform, receiver, hanging):
    platform, host = shared_platform, urlsplit(hanging.url).netloc
    platform.worker(**SMALL)
    runs = hang(platform, hanging, 40)
    healthy = platform.trigger(platform.create("healthy", f"{receiver.url}/ok"))
    assert platform.wait_for_end(healthy)["status"] == "succeeded"

    last = platform.run(runs[-1])
    assert (last["status"], last["startedAt"], len(hanging.requests())) == ("queued", None, SHARE)
    holders = [{"target": host, "team": "default", "slots": SHARE}]
    eventually(lambda: platform.client.get("/workers").json()["items"][0]["slotHolders"] == holders)
    _, why, _ = tocsin("run", "why", runs[-1], TOCSIN_API_URL=str(platform.client.base_url))
    assert f"Waiting for {host}" in why
    assert f"{host} ({SHARE})" in " ".join(why.split())

    hanging.release()
    assert {(run["status"], run["attempt"]) for run in map(platform.wait_for_end, runs)} == {("succeeded", 1)}
    eventually(lambda: not platform.database.execute("SELECT FROM overflow").rowcount)


@pytest.mark.gate
@pytest.mark.long
def test_one_host_gets_450_of_the_default_slots(shared_platform, hanging):
    shared_platform.worker()
    hang(shared_platform, hanging, 460, running=450)


@pytest.mark.slow
def test_critical_run_passes_a_worker_that_is_full_of_other_tiers(shared_platform, receiver, hanging):
    platform = shared_platform
    platform.worker(**SMALL)
    hang(platform, hanging, 20)
    second = platform.create("second", f"{receiver.url}/hold", concurrency="allow")
    third = platform.create("third", f"{receiver.url}/ok".replace("127.0.0.1", "localhost"))
    platform.trigger(second)
    receiver.wait_for()
    waiting = platform.trigger(third)
    eventually(lambda: stored(platform) == 20 - SHARE + 1)
    (cause,) = platform.client.get(f"/runs/{waiting}/why").json()["causes"]
    assert (cause["code"], "have no free slot" in cause["detail"]) == ("workers_full", True)
    urgent = platform.trigger(platform.create("urgent", f"{receiver.url}/ok", tier="critical"))
    assert platform.wait_for_end(urgent)["status"] == "succeeded"


@pytest.mark.slow
def test_waiting_runs_follow_a_cancellation_and_an_edit(shared_platform, receiver, hanging):
    platform = shared_platform
    platform.worker(TOCSIN_HTTP_PER_HOST="2")
    runs = hang(platform, hanging, 5, running=2)
    cancelled, *edited = [run for run in runs if platform.run(run)["status"] == "queued"]
    platform.client.post(f"/runs/{cancelled}/cancel").raise_for_status()
    task = {"http": {"url": f"{receiver.url}/ok"}}
    platform.client.patch("/jobs/name:hanging", json={"task": task}).raise_for_status()
    assert [platform.wait_for_end(run)["status"] for run in edited] == ["succeeded"] * 2
    hanging.release()
    eventually(lambda: not platform.database.execute("SELECT FROM overflow").rowcount)
    assert (platform.run(cancelled)["status"], len(receiver.requests())) == ("cancelled", 2)


@pytest.mark.slow
def test_waiting_runs_outlast_their_worker(shared_platform, hanging):
    platform = shared_platform
    first = platform.worker(TOCSIN_HTTP_PER_HOST="1")
    _, *waiting = hang(platform, hanging, 4, running=1)
    first.kill()
    hanging.release()
    platform.worker()
    assert {(run["status"], run["attempt"]) for run in map(platform.wait_for_end, waiting)} == {
        ("succeeded", 1)
    }


def test_old_pool_leaves_a_run_whose_job_has_moved(shared_platform, hanging):
    platform = shared_platform
    platform.worker(TOCSIN_HTTP_PER_HOST="1")
    hang(platform, hanging, 1, running=1)
    moved = platform.trigger(platform.create("moved", f"{hanging.url}/ok"))
    eventually(lambda: stored(platform) == 1)
    # Not through the API, which would send the run again: as if a node had queued it during the edit.
    platform.database.execute("UPDATE jobs SET pool = 'private' WHERE name = 'moved'")
    hanging.release()
    eventually(
        lambda: platform.database.execute("SELECT FROM overflow WHERE queue LIKE '%.private'").rowcount
    )
    assert platform.run(moved)["status"] == "queued"
    platform.worker(TOCSIN_POOLS="private")
    assert platform.wait_for_end(moved)["status"] == "succeeded"


@pytest.mark.slow
def test_replacement_takes_over_the_turn_of_an_unbegun_run(shared_platform, hanging):
    platform = shared_platform
    platform.worker(TOCSIN_HTTP_PER_HOST="1")
    hang(platform, hanging, 1, running=1)
    replacing = platform.create("replacing", f"{hanging.url}/ok", concurrency="cancel_running")
    runs = []
    for job in (replacing, platform.create("other", f"{hanging.url}/ok"), replacing):
        runs.append(platform.trigger(job))
        eventually(lambda: stored(platform) == len(runs))
    hanging.release()
    assert [platform.wait_for_end(run)["status"] for run in runs] == ["cancelled", "succeeded", "succeeded"]
    assert [request.key for request in hanging.requests() if request.path == "/ok"] == runs[:0:-1]
