"""The app's own code inside a real beat: its context, its entries, Sentry's SDK, and gevent."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from celery import Celery
from kombu import Connection

from beatshard.celery_beat.scheduler import Scheduler, settings_of
from tests.beatshard.celery_beat.beat_processes import hooked_beat
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.embedded import EmbeddedBroker
from tocsin.store.jobs import parse_ref
from tocsin.store.runs import manual
from tocsin.store.shards import connect, parse_shards, transactions

pytestmark = [pytest.mark.integration, pytest.mark.gate]


@pytest.mark.slow
def test_handlers_of_the_app_work_as_in_celery_beat(database_url: str, redis_url: str) -> None:
    with EmbeddedBroker() as own, connect(database_url) as database:
        for _ in range(2):
            with hooked_beat(
                "beatshard.Scheduler", database_url, redis_url, TOCSIN_BROKER_URL=own.url
            ) as beat:
                beat.wait_for_line("published hooked.added by hooked for acme")
                ref = parse_ref("name:beat.hourly", "default")
                transactions.at(
                    parse_shards(database_url),
                    ref.partition,
                    lambda conn, _, ref=ref: manual.start(conn, ref),
                )
                beat.wait_for_line("check-in hourly in_progress 1 Europe/Berlin")
                assert beat.terminate() == 0
                assert "beat_setting_ignored" not in beat.text()
        jobs = database.execute("SELECT name, version FROM jobs ORDER BY name").fetchall()
    assert jobs == [("beat.added", 1), ("beat.hourly", 1)], "a restart keeps the job of an added entry"


@pytest.mark.slow
def test_delayed_tasks_are_taken_from_the_broker_of_the_app(database_url: str, tmp_path: Path) -> None:
    (tmp_path / "later.py").write_text(
        "import celery, tocsin_tasks\n"
        "app = celery.Celery('later')\n"
        "tocsin_tasks.delay(app, after=1)\n"
        "app.conf.beat_schedule = {'tick': {'task': 'tick', 'schedule': 1, 'options': {'countdown': 2}}}\n"
    )
    command = [sys.executable, "-m", "celery", "-A", "later", "beat", "-S", "beatshard.Scheduler"]
    with EmbeddedBroker() as own, EmbeddedBroker() as team, connect(database_url) as database:
        env = {
            "TOCSIN_DATABASE_URL": database_url,
            "TOCSIN_BROKER_URL": own.url,
            "CELERY_BROKER_URL": team.url,
        }
        with Process(command, env=env, cwd=tmp_path, name="beat"), Connection(team.url) as connection:
            assert connection.SimpleQueue("celery").get(timeout=PATIENCE).headers["task"] == "tick"
        assert database.execute("SELECT FROM delayed_tasks").fetchall()


def test_methods_of_the_scheduler_change_the_entries() -> None:
    app = Celery("shop", set_as_current=False)
    app.conf.beat_schedule = {name: {"task": name, "schedule": 5} for name in ("a", "b")}
    scheduler = Scheduler(app, lazy=True)

    def tasks() -> dict[str, str]:
        return {name: entry["task"] for name, entry in app.conf.beat_schedule.items()}

    scheduler.update_from_dict({"c": {"task": "c", "schedule": 5}})
    scheduler.schedule["a"].task = "changed"
    del scheduler.schedule["b"]
    assert tasks() == {"a": "changed", "c": "c"}
    scheduler.merge_inplace({name: {"task": "merged", "schedule": 5} for name in ("c", "d")})
    assert tasks() == {"c": "merged", "d": "merged"}
    scheduler.schedule = {"e": scheduler.schedule["c"]}
    assert tasks() == {"e": "merged"}


@pytest.mark.parametrize("broker", ["sqs://", "redis+socket:///run/redis.sock?virtual_host=2"])
def test_own_messages_do_not_use_the_broker_of_the_app(broker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TOCSIN_BROKER_URL", raising=False)
    assert not settings_of(Celery(broker=broker, set_as_current=False), needs_database=False).has_broker


@pytest.mark.long
def test_app_that_applies_the_patches_of_gevent_is_refused(tmp_path: Path) -> None:
    code = "from gevent import monkey; monkey.patch_all()\nfrom celery import Celery\napp = Celery(broker='memory://')"
    (tmp_path / "green.py").write_text(code)
    command = [sys.executable, "-m", "celery", "-A", "green", "beat", "-S", "beatshard.Scheduler"]
    with Process(command, cwd=tmp_path, name="beat", fresh=True) as beat:
        assert beat.wait() == 1
    assert (
        "beat_cannot_start: the Celery app: importing it applies the monkey patches of gevent" in beat.text()
    )
