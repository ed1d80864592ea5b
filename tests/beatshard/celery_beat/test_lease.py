"""Scheduler classes of a project under beatshard.LeaseScheduler, with beats that die or freeze."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest
from celery import Celery
from celery.beat import ScheduleEntry

from beatshard.celery_beat import lease
from beatshard.celery_beat.entries import jobs_of
from beatshard.celery_beat.sent_tasks import SentTasks
from beatshard.celery_beat.synchronize import synchronize
from tests.beatshard.celery_beat.sending import received
from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.store.shards import connect, parse_shards

StartBeat = Callable[..., Process]


@pytest.fixture
def team(private_broker: str) -> Iterator[Celery]:
    with Celery(broker=private_broker, set_as_current=False) as app:
        app.conf.task_default_queue = "leased"
        yield app


@pytest.fixture
def start_beat(tmp_path: Path, database_url: str, private_broker: str) -> Iterator[StartBeat]:
    (tmp_path / "store.json").write_text("{}")
    env = {"LEASED_STORE": str(tmp_path / "store.json"), "LEASED_BROKER": private_broker}
    env |= {"TOCSIN_DATABASE_URL": database_url}
    command = [sys.executable, "-m", "celery", "-A", "celery_beat.leased_app", "beat", "-l", "INFO"]
    with ExitStack() as stack:

        def start(name: str, scheduler: str = "", lease: int = 60, **more: str) -> Process:
            options = ["-S", "beatshard.LeaseScheduler", "-s", str(tmp_path / name)]
            variables = {**env, **more, "TOCSIN_BEAT_SCHEDULER": scheduler, "TOCSIN_NODE_LEASE": str(lease)}
            return stack.enter_context(Process([*command, *options], env=variables, cwd=APPS, name=name))

        yield start


@pytest.mark.slow
def test_class_of_the_project_continues_in_another_beat(
    start_beat: StartBeat, team: Celery, tmp_path: Path, database_url: str
) -> None:
    first = start_beat("first", "celery_beat.leased_app:Reminders", lease=4)
    first.wait_for_line("idle with 0")
    second = start_beat("second", "celery_beat.leased_app:Reminders", lease=4)
    second.wait_for_line("beat_ready")
    assert "beat_lease_acquired" not in second.text()
    # The class reads its store only when it is created, so the frozen beat must create it again.
    first.pause()
    times = {f"reminder-{number}": time.time() + 2 + number / 10 for number in range(40)}
    (tmp_path / "store.json").write_text(json.dumps(times))
    second.wait_for_line("beat_lease_acquired")
    first.resume()
    first.wait_for_line("beat_lease_lost")
    second.wait_for_line("Sending due task reminder-14 ")
    idle_ticks = first.text().count("idle with 0")
    second.kill()
    first.wait_for_line("idle with 0", skip=idle_ticks)
    assert first.terminate() == 0
    without_lease = first.text().partition("beat_lease_lost")[2].partition("beat_lease_acquired")[0]
    assert "state saved" not in without_lease
    counts = Counter(headers["argsrepr"] for headers in received(team))
    print(f"expected {len(times)}, received {counts.total()}, different {len(counts)}")
    assert counts.keys() == {repr([name]) for name in times}
    assert counts.total() <= len(times) + 1, "only the task that was being sent may be repeated"
    with connect(database_url) as database:
        query = "SELECT name FROM runs JOIN jobs USING (job_id) WHERE status = 'succeeded'"
        assert {name for (name,) in database.execute(query)} == {f"beat.{name}" for name in times}


@pytest.mark.gate
@pytest.mark.long
def test_schedule_file_gets_the_last_runs_of_other_beats(
    start_beat: StartBeat, team: Celery, tmp_path: Path
) -> None:
    earlier = start_beat("stale")
    # Celery 5.3 looks at no other entry while the first one is not due, so `tick` is not a reliable signal.
    earlier.wait_for_line("custom is not due")
    assert earlier.terminate() == 0
    for name in ("new", "stale"):
        beat = start_beat(name)
        beat.wait_for_line("custom is not due", skip=2)
        if name == "new":
            # The custom schedule is due in each beat that has not run it since.
            (tmp_path / "store.json").touch()
            beat.wait_for_line("Sending due task custom")
            beat.wait_for_line("custom is not due", skip=beat.text().count("custom is not due"))
        assert beat.terminate() == 0
    assert [headers["task"] for headers in received(team)].count("leased.custom") == 1


@pytest.mark.slow
def test_redbeat_continues_in_another_beat_without_its_lock(start_beat: StartBeat, redis_url: str) -> None:
    first = start_beat("first", "redbeat.RedBeatScheduler", LEASED_REDIS=redis_url)
    first.wait_for_line("Sending due task tick", skip=1)
    second = start_beat("second", "redbeat.RedBeatScheduler", LEASED_REDIS=redis_url)
    second.wait_for_line("beat_ready")
    assert "Sending due task" not in second.text()
    first.kill()
    second.wait_for_line("Sending due task tick", skip=1)
    assert second.terminate() == 0
    assert "Traceback" not in first.text() + second.text()


@pytest.mark.slow
def test_class_that_cannot_be_imported_stops_the_start(start_beat: StartBeat) -> None:
    beat = start_beat("wrong", "celery_beat.leased_app:Missing")
    assert beat.wait() == 1
    assert "beat_cannot_start: the scheduler class celery_beat.leased_app:Missing cannot be" in beat.text()


@pytest.mark.slow
def test_holder_that_hangs_loses_the_lease(database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "MAX_BUSY", 0.1)
    holder, other = (lease.Lease(database_url, "shop", 1.0) for _ in range(2))
    assert (holder.acquire(), other.acquire()) == (True, False)
    with holder.busy(), connect(database_url) as database:
        database.execute(f"SET lock_timeout = {round(PATIENCE * 1000)}")
        database.execute("SELECT pg_advisory_xact_lock(hashtext('tocsin beat lease'), hashtext('shop'))")
    assert (other.acquire(), holder.is_held()) == (True, False)
    holder.release()
    other.release()


@pytest.mark.slow
def test_jobs_are_shared_with_the_other_schedulers(database_url: str) -> None:
    shards, now = parse_shards(database_url), datetime.now(UTC)
    entries = {name: {"task": "shop.note", "schedule": 60} for name in ("sent", "idle", "gone", "django-1")}
    documents, _ = jobs_of(entries, app="shop", zone="UTC", now=now)
    synchronize(shards, "default", "shop", documents)
    history = SentTasks(shards=shards, namespace="default", app="shop")
    history.stop_schedules()
    entry = ScheduleEntry("sent", "shop.note", args=["\0"], app=Celery(set_as_current=False))
    history.record(entry, now, RuntimeError("locked\0"))
    history.remove_unused(["idle", "django-1"])
    assert history.last_sent() == {"beat.sent": now}
    with connect(database_url) as database:
        names = database.execute("SELECT name FROM jobs WHERE deleted_at IS NULL ORDER BY 1").fetchall()
        assert names == [("beat.idle",), ("beat.sent",)]
        assert database.execute("SELECT status, error FROM runs").fetchall() == [
            ("failed", "RuntimeError: locked\ufffd")
        ]
        assert database.execute("SELECT count(*) FROM triggers").fetchone() == (0,)
        synchronize(shards, "default", "shop", documents[:2])
        assert database.execute("SELECT count(*) FROM triggers").fetchone() == (2,)


def test_held_lease_does_not_block_a_migration(database_url: str) -> None:
    held = lease.Lease(database_url, "shop", 60)
    assert held.acquire()
    with connect(database_url, session={"statement_timeout": f"{PATIENCE}s"}) as conn:
        try:
            for renewals in (0, 10):  # psycopg prepares a statement that is repeated
                assert all(held.is_held() for _ in range(renewals))
                conn.execute(f"CREATE INDEX CONCURRENTLY after_{renewals} ON jobs (owner)")
        finally:
            held.release()


@pytest.mark.slow
def test_stop_signal_waits_for_the_end_of_a_tick(start_beat: StartBeat) -> None:
    beat = start_beat("interrupted", "celery_beat.leased_app:Interrupted")
    assert beat.wait() == 0
    assert "state saved" in beat.text().partition("tick completed")[2]


@pytest.mark.slow
def test_handlers_of_beat_init_prepare_each_instance(start_beat: StartBeat, database_url: str) -> None:
    with connect(database_url) as database:
        lock = "(hashtext('tocsin beat lease'), hashtext('default/leased'))"
        database.execute(f"SELECT pg_advisory_lock{lock}")
        beat = start_beat("tenants", "celery_beat.leased_app:PerTenant", LEASED_TENANTS="broken acme")
        beat.wait_for_line("beat_ready")
        assert "handler ended" in beat.text()
        assert "loading" not in beat.text(), "the class runs only under the lease"
        database.execute(f"SELECT pg_advisory_unlock{lock}")
        beat.wait_for_line("Sending due task acme-eu")
        database.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND query = 'SHOW transaction_read_only'"
        )
    beat.wait_for_line("created with the loop interval 777", skip=1)
    beat.wait_for_line("Sending due task acme-eu", skip=beat.text().count("Sending due task acme-eu"))
    assert beat.terminate() == 0
    lines = ("handler ended", "loading acme", "beat_init_call_failed")
    assert [beat.text().count(line) for line in lines] == [1, 2, 2]
