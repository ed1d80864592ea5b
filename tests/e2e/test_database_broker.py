"""PostgreSQL in place of a broker, and changes between the two."""

from __future__ import annotations

import json

import pytest

from beatshard.celery_beat.roster import Roster
from beatshard.delayed.roles import BrokerRole
from tests.support import previous
from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tocsin.config.queues import DATABASE
from tocsin.config.settings import Settings
from tocsin.config.shard_map import parse_shards
from tocsin.store.shards import connect
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL

WITHOUT_BROKER = {"TOCSIN_BROKER_URL": DATABASE}


@pytest.fixture
def alone(database_url):
    with Platform(database_url, DATABASE) as running:
        yield running


def stored(platform):
    return platform.database.execute("SELECT FROM overflow").rowcount


def outcomes(platform, runs):
    return {(run["status"], run["attempt"]) for run in map(platform.wait_for_end, runs)}


def start_queued(platform, job, count):
    runs = [platform.trigger(job) for _ in range(count)]
    platform.wait(lambda: {platform.run(run)["status"] for run in runs} == {"queued"})
    return runs


def test_runs_wait_for_their_pool_and_are_retried_after_a_crash(alone, receiver):
    alone.node()
    first = alone.worker()
    held = alone.trigger(alone.create("held", f"{receiver.url}/hold"))
    (private,) = start_queued(alone, alone.create("private", f"{receiver.url}/ok", pool="private"), 1)
    receiver.wait_for()
    assert alone.client.get(f"/runs/{private}/why").json()["causes"][0]["code"] == "no_worker"
    waiting = {queue["pool"]: queue["waiting"] for queue in alone.client.get("/queues").json()["items"]}
    assert waiting == {"default": 0, "private": 1}
    assert "TOCSIN_DELAYED_BROKER_URL" in alone.client.get("/delayed-tasks/parked").json()["detail"]

    first.kill()
    receiver.release()
    second = alone.worker(TOCSIN_POOLS="default,private")
    assert (outcomes(alone, [held]), outcomes(alone, [private])) == ({("succeeded", 2)}, {("succeeded", 1)})
    eventually(lambda: not stored(alone))
    findings = json.loads(tocsin("doctor", "-o", "json", TOCSIN_DATABASE_URL=alone.database_url)[1])
    assert [finding["code"] for finding in findings] == ["workers_lost"]
    assert second.terminate() == 0


@pytest.mark.slow
def test_quiet_team_has_its_own_line(alone, receiver):
    alone.node()
    start_queued(alone, alone.create("busy", f"{receiver.url}/ok"), 20)
    quiet = alone.api_with(TOCSIN_NAMESPACE="quiet")
    quiet.post("/jobs", json={"name": "rare", "task": {"http": {"url": receiver.url}}}).raise_for_status()
    quiet.post("/jobs/name:rare/runs").raise_for_status()
    eventually(lambda: stored(alone) == 21)
    queues = alone.database.execute("SELECT queue, count(*) FROM overflow GROUP BY 1").fetchall()
    assert dict(queues) == {"tocsin.default": 20, "tocsin.default._quiet": 1}


@pytest.mark.slow
def test_celery_task_waits_for_a_worker_with_the_app(alone):
    alone.node()
    alone.worker()
    job = alone.client.post("/jobs", json={"name": "a", "task": {"celery": {"name": "shop.ship"}}}).json()
    run = alone.trigger(job["jobId"])
    assert "TOCSIN_CELERY_APP" in alone.wait(lambda: alone.run(run)["error"])


@pytest.mark.slow
def test_worker_of_the_previous_release_gets_the_stored_messages(platform, receiver):
    platform.worker(**previous.unpack())
    platform.node(**WITHOUT_BROKER)
    with connect(platform.database_url) as listener:
        listener.execute(f"LISTEN {OVERFLOW_CHANNEL}")
        run = platform.trigger(platform.create("a", f"{receiver.url}/ok"))
        assert "tocsin.default" in (
            notification.payload for notification in listener.notifies(timeout=PATIENCE)
        )
    assert outcomes(platform, [run]) == {("succeeded", 1)}


@pytest.mark.gate
@pytest.mark.ci_cases("node")
@pytest.mark.slow
@pytest.mark.parametrize("first_to_change", ["node", "worker"])
def test_change_to_the_database_and_back_misses_no_run(platform, receiver, first_to_change):
    """Each process is replaced while runs wait in the broker or the database that it leaves."""
    job, runs = platform.create("a", f"{receiver.url}/ok"), []
    settings = {"node": {}, "worker": {}}
    node = platform.node()
    for new_settings in (WITHOUT_BROKER, {}):
        for changed in (first_to_change, *settings.keys() - {first_to_change}):
            runs += start_queued(platform, job, 3)
            settings[changed] = new_settings
            if changed == "node":
                node.terminate()
                node = platform.node(**new_settings)
            worker = platform.worker(**settings["worker"])
            assert outcomes(platform, runs) == {("succeeded", 1)}
            if settings["worker"] and not settings["node"]:
                worker.wait_for_line("broker_differs: .*RabbitMQ.*TOCSIN_BROKER_URL")
            worker.terminate()
            assert ("broker_differs" in worker.text()) == bool(settings["worker"] and not settings["node"])
    assert len(receiver.requests()) == len(runs)


@pytest.mark.slow
def test_beat_handles_delayed_tasks_next_to_a_node_without_a_broker(alone):
    role = BrokerRole(Settings(broker_url=DATABASE), Settings(broker_url="redis://redis.example.com/0"))
    Roster(parse_shards(alone.database_url).shards[0], "default", "shop", role).renew()
    alone.database.execute(
        "UPDATE celery_beats SET started_at = now() - interval '1 minute', expires_at = 'infinity'"
    )
    for app_broker, leads in (("", True), (f"redis://127.0.0.1:{reserve_port()}/0", None)):
        node = alone.node(TOCSIN_DELAYED_BROKER_URL=app_broker)
        role.refresh(alone.database)
        assert role.leads is leads
        node.terminate()
