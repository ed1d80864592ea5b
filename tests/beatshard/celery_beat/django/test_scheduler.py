"""Real beats of a Django project: edits on the admin pages, a killed beat, and switching to celery beat and back."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.test_celery_beat import consecutive, repeated_runs
from tests.support.leases import LONG_LEASES, Leases
from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.ids import RunKey, parse_run_id, run_id
from tocsin.store.shards import connect

pytestmark = pytest.mark.slow


class Site:
    """The project's processes, and what its tasks recorded."""

    def __init__(self, env: dict[str, str], log: Path, database_url: str, broker_url: str) -> None:
        self.log, self.stack = log, ExitStack()
        log.touch()
        self.database = self.stack.enter_context(connect(database_url))
        self.leases = self.stack.enter_context(Leases([database_url]))
        self.env = {
            **env,
            "SITE_BROKER": broker_url,
            "SITE_LOG": str(log),
            "TOCSIN_DATABASE_URL": database_url,
        }
        self.env |= {"DJANGO_SETTINGS_MODULE": "django_beat.proj.settings", "PYTHONUNBUFFERED": "1"}
        self.env |= {**LONG_LEASES, "TOCSIN_REAP_INTERVAL": "0.5"}

    def celery(self, *words: str) -> Process:
        command = [sys.executable, "-m", "celery", "-A", "django_beat.proj", *words]
        process = Process(command, env=self.env, cwd=APPS, name=words[0])
        return self.stack.enter_context(self.leases.watch(process, self.env))

    def beat(self) -> Process:
        beat = self.celery("beat", "-S", "beatshard.DjangoScheduler", "-l", "INFO")
        beat.wait_for_line("beat_ready")
        beat.wait_for_line("worker_ready")
        return beat

    def worker(self) -> Process:
        worker = self.celery("worker", "--pool", "solo", "-l", "INFO")
        worker.wait_for_line("ready")
        return worker

    def notes(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.log.read_text().splitlines()]

    def runs(self, *, sent: bool) -> set[RunKey]:
        query = "SELECT job_id, scheduled_at FROM runs WHERE (status = 'succeeded') = %s"
        rows = self.database.execute(query, (sent,)).fetchall()
        return {key for row in rows if (key := parse_run_id(run_id(*row)))}


@pytest.fixture
def processes(site: dict[str, str], tmp_path: Path, database_url: str, rabbitmq_vhost: str) -> Iterator[Site]:
    running = Site(site, tmp_path / "notes.jsonl", database_url, rabbitmq_vhost)
    with running.stack:
        yield running


@pytest.fixture
def save(site: Any) -> Callable[..., None]:
    """Save a task on its admin page: `save(name=…)` adds one, `save(pk, name=…)` changes it."""
    from django.contrib.auth.models import User
    from django.test import Client

    client = Client()
    client.force_login(User.objects.create_superuser("admin"))

    def post(pk: int | None = None, **fields: Any) -> None:
        data = {"task": "site.note", "enabled": "on", "args": "[]", "kwargs": "{}", "headers": "{}", **fields}
        page = "add" if pk is None else f"{pk}/change"
        answer = client.post(f"/admin/django_celery_beat/periodictask/{page}/", data)
        assert answer.status_code == 302, answer.context["errors"]

    return post


def test_tasks_are_edited_while_beats_run_and_one_is_killed(
    processes: Site, save: Callable[..., None]
) -> None:
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    second = IntervalSchedule.objects.create(every=1, period="seconds")
    worker = processes.worker()
    first, other = processes.beat(), processes.beat()
    save(name="steady", interval=second.pk, args='["old"]')
    save(name="stopped", interval=second.pk, args='["stopped"]')
    steady, stopped = (PeriodicTask.objects.get(name=name) for name in ("steady", "stopped"))
    worker.wait_for_line("noted old", skip=3)
    worker.wait_for_line("noted stopped", skip=3)
    save(steady.pk, name="renamed", interval=second.pk, args='["new"]')
    first.kill()
    worker.wait_for_line("noted new", skip=3)
    save(stopped.pk, name="stopped", interval=second.pk, enabled="")
    save(steady.pk, name="renamed", interval=second.pk, args='["newest"]')
    worker.wait_for_line("noted newest", skip=5)
    assert other.terminate() == 0
    for run in processes.runs(sent=True):
        worker.wait_for_line(rf"site\.note\[{run}\] succeeded")
    keys = [(note["args"], parse_run_id(note["id"])) for note in processes.notes()]
    again = repeated_runs(processes.database)
    for chosen in ({"old", "new", "newest"}, {"stopped"}):
        runs = [key for (word,), key in keys if word in chosen and key]
        consecutive(runs, 1, again, set())
    query = "SELECT name, status, error FROM runs JOIN jobs USING (job_id) WHERE status <> 'succeeded'"
    withdrawn = (
        f"beat.django-{stopped.pk}",
        "cancelled",
        "not sent: the task was disabled in the Django admin",
    )
    assert set(processes.database.execute(query)) <= {withdrawn}, "the last beat has sent all that was due"
    steady.refresh_from_db()
    runs = [key for (word,), key in keys if word != "stopped" and key]
    assert steady.total_run_count == len(set(runs))
    assert steady.last_run_at == max(runs, key=lambda key: key.scheduled_us).scheduled_at


@pytest.mark.long
def test_celery_beat_takes_over_and_gives_back(processes: Site, task: Any) -> None:
    row = task("switched", every=4, args='["x"]')
    worker = processes.worker()
    for scheduler in ("beatshard.DjangoScheduler", "django", "beatshard.DjangoScheduler"):
        before = len(processes.notes())
        beat = processes.celery("beat", "-S", scheduler, "-l", "DEBUG" if scheduler == "django" else "INFO")
        worker.wait_for_line("noted x", skip=before + 1)
        if scheduler == "django":  # Celery's own signal handler can hang if it interrupts a tick
            beat.wait_for_line("Sending due task switched", skip=1)
            earlier = beat.text().rpartition("Sending due task switched")[0]
            beat.wait_for_line("beat: Waking up", skip=earlier.count("beat: Waking up"))
        assert beat.terminate(PATIENCE) == 0
    notes = processes.notes()
    assert [parse_run_id(note["id"]) is None for note in notes] == [False, False, True, True, False, False]
    # tocsin's runs count by scheduled time: an overdue run is sent late, perhaps together with the next one.
    times = sorted(
        key.scheduled_us / 1e6 if (key := parse_run_id(note["id"])) else note["at"] for note in notes
    )
    assert min(later - earlier for earlier, later in pairwise(times)) > 3
    row.refresh_from_db()
    assert row.total_run_count == 6


@pytest.mark.long
def test_locked_table_delays_only_one_pass(processes: Site, task: Any) -> None:
    from django.db import connection, transaction
    from django_celery_beat.models import PeriodicTask

    task("steady", every=1)
    beat = processes.beat()
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("LOCK TABLE django_celery_beat_periodictask")
        beat.wait_for_line("django_row_unreadable")
        beat.wait_for_line("Sending due task steady", skip=beat.text().count("Sending due task") + 9)
    beat.wait_for_line("django_read_slow")
    PeriodicTask.objects.update(enabled=False)
    beat.wait_for_line("django_tasks_copied .* changed=1")


def test_beat_that_cannot_start_reports_a_fix(processes: Site) -> None:
    processes.env["SITE_DATABASE"] = "nowhere"
    beat = processes.celery("beat", "-S", "beatshard.DjangoScheduler")
    assert beat.wait() == 1
    assert 'database "nowhere" does not exist; check DATABASES' in beat.text()
    assert "Traceback" not in beat.text()
    processes.env["DJANGO_SETTINGS_MODULE"] = ""
    beat = processes.celery("beat", "-S", "beatshard.DjangoScheduler")
    assert beat.wait() == 1
    assert "set DJANGO_SETTINGS_MODULE, and add django_celery_beat to INSTALLED_APPS" in beat.text()
