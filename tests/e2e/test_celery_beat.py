"""Drop-in scheduler with real processes: a team's project and worker, and two `celery beat -S beatshard.Scheduler`."""

from __future__ import annotations

import json
import signal
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.leases import LONG_LEASES, Leases
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.embedded import EmbeddedBroker
from tocsin.ids import RunKey, parse_run_id, run_id
from tocsin.store.shards import connect

PROJECT = """
    import json, os, time
    from celery import Celery
    app = Celery("proj", broker=os.environ["PROJ_BROKER"])
    app.conf.update(
        beatshard_database_url=os.environ["PROJ_DATABASE"], task_ignore_result=True, worker_hijack_root_logger=True,
        timezone="Europe/Berlin", task_default_queue="proj-work", broker_connection_retry_on_startup=True,
        beat_scheduler="former.Scheduler",
    )
    app.conf.beat_schedule = {entries}

    @app.task(name="proj.note", bind=True)
    def note(self, *args, **kwargs):
        line = json.dumps(dict(id=self.request.id, args=args, kwargs=kwargs, at=time.time()))
        with open(os.environ["PROJ_LOG"], "a") as file:
            file.write(line + "\\n")
        print("noted", self.request.id, flush=True)
"""
ENTRIES = {
    "each second": "{'task': 'proj.note', 'schedule': 1.0, 'args': ('second',)}",
    "every-two": "{'task': 'proj.note', 'schedule': 2.0, 'kwargs': {'who': 'two'}, 'options': {'priority': 1}}",
}


class Project:
    """A team's project in a directory of its own."""

    def __init__(self, place: Path, database_url: str, broker_url: str) -> None:
        self.place, self.log = place, place / "notes.jsonl"
        self.stack = ExitStack()
        self.database = self.stack.enter_context(connect(database_url))
        self.leases = self.stack.enter_context(Leases([database_url]))
        self.env = {"PROJ_BROKER": broker_url, "PROJ_DATABASE": database_url, "PROJ_LOG": str(self.log)}
        self.env |= LONG_LEASES
        self.env |= {"TOCSIN_REAP_INTERVAL": "0.5", "PYTHONUNBUFFERED": "1"}
        (place / "proj").mkdir()
        (place / "proj" / "__init__.py").write_text("")

    def write(self, entries: dict[str, str]) -> None:
        body = "{" + ", ".join(f"{name!r}: {entry}" for name, entry in entries.items()) + "}"
        (self.place / "proj" / "celery.py").write_text(textwrap.dedent(PROJECT).replace("{entries}", body))

    def celery(self, *words: str, fresh: bool = False) -> Process:
        command = [sys.executable, "-m", "celery", "-A", "proj", *words]
        process = Process(command, env=self.env, cwd=self.place, name=words[0], fresh=fresh)
        return self.stack.enter_context(self.leases.watch(process, self.env))

    def beat(self) -> Process:
        beat = self.celery("beat", "-S", "beatshard.Scheduler", "-l", "INFO")
        beat.wait_for_line("beat_ready")
        beat.wait_for_line("worker_ready")
        return beat

    def worker(self) -> Process:
        worker = self.celery("worker", "--pool", "solo", "-l", "INFO")
        worker.wait_for_line("ready")
        return worker

    def notes(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.log.read_text().splitlines()]

    def noted(self, who: str) -> list[RunKey]:
        """Return the runs in which an entry's task ran."""
        ids = [n["id"] for n in self.notes() if n["args"] == [who] or n["kwargs"] == {"who": who}]
        keys = [parse_run_id(run) for run in ids]
        assert None not in keys, ids
        return [key for key in keys if key]

    def runs(self, *, sent: bool) -> set[RunKey]:
        """Return the runs sent to the team's queue, or those still unsent when the beats stopped."""
        query = "SELECT job_id, scheduled_at FROM runs WHERE (status = 'succeeded') = %s"
        rows = self.database.execute(query, (sent,)).fetchall()
        return {key for row in rows if (key := parse_run_id(run_id(*row)))}

    def jobs(self) -> dict[str, tuple[Any, ...]]:
        """Return the jobs of the app's own entries, without the clean-up that celery beat adds."""
        rows = self.database.execute(
            "SELECT name, version, paused, definition -> 'schedule' FROM jobs WHERE deleted_at IS NULL"
            " AND name <> 'beat.celery.backend_cleanup'"
        ).fetchall()
        return {row[0]: row[1:] for row in rows}


@pytest.fixture
def project(request: pytest.FixtureRequest, tmp_path: Path, database_url: str) -> Iterator[Project]:
    with ExitStack() as stack:
        if getattr(request, "param", "rabbitmq") == "rabbitmq":
            broker = request.getfixturevalue("rabbitmq_vhost")
        else:
            broker = stack.enter_context(EmbeddedBroker()).url
        project = Project(tmp_path, database_url, broker)
        stack.callback(project.stack.close)
        yield project


def repeated_runs(database: Any) -> set[RunKey]:
    """Return the runs that a killed beat had claimed; they are sent again with the same task ID."""
    rows = database.execute("SELECT job_id, scheduled_at FROM runs WHERE attempt > 1")
    return {key for row in rows if (key := parse_run_id(run_id(*row)))}


def consecutive(found: list[RunKey], step: int, again: set[RunKey], unsent: set[RunKey]) -> None:
    """Check that each scheduled time ran once, or at most twice if it is in `again`, in any order."""
    second = 1_000_000
    assert [key for key, n in Counter(found).items() if n > 1 + (key in again)] == []
    times = {key.scheduled_us // second for key in found}
    times |= {key.scheduled_us // second for key in unsent if key.job_id == found[0].job_id}
    assert sorted(times) == list(range(min(times), max(times) + 1, step))


@pytest.mark.ci_cases("rabbitmq")
@pytest.mark.slow
@pytest.mark.parametrize("project", ["rabbitmq", "redis"], indirect=True)
def test_two_beats_share_an_apps_schedule_and_one_may_die(project: Project) -> None:
    project.write(ENTRIES)
    worker = project.worker()
    first, second = project.beat(), project.beat()
    worker.wait_for_line("noted", skip=8)
    first.kill()
    worker.wait_for_line("noted", skip=26)
    assert second.terminate() == 0
    for run in project.runs(sent=True):  # the last ones may be in the team's queue still
        worker.wait_for_line(rf"proj\.note\[{run}\] succeeded")
    unsent = project.runs(sent=False)
    again = repeated_runs(project.database)
    consecutive(project.noted("second"), 1, again, unsent)
    consecutive(project.noted("two"), 2, again, unsent)
    assert len(project.noted("second")) > 12
    assert not list(project.place.glob("celerybeat-schedule*")), "no local schedule file"


@pytest.mark.gate
@pytest.mark.long
def test_entries_are_added_and_removed_without_touching_other_jobs(project: Project) -> None:
    project.write(ENTRIES)
    assert project.beat().terminate() == 0
    before = project.jobs()
    names = sorted(before)
    assert len(names) == 2
    assert names[1] == "beat.every-two"
    project.database.execute("UPDATE jobs SET paused = true, definition = jsonb_set(definition, '{paused}', 'true')"
                             " WHERE name = 'beat.every-two'")  # fmt: skip
    beat = project.beat()
    assert beat.terminate() == 0
    again = project.jobs()
    assert again["beat.every-two"][1] is True, "a pause survives a restart"
    assert again[names[0]] == before[names[0]], "nothing moved, no new version"
    project.write({"every-two": "{'task': 'proj.note', 'schedule': 60.0}"})
    beat = project.beat()
    beat.signal_group(signal.SIGINT)  # as Ctrl-C in a terminal does
    assert beat.wait() == 0
    assert "Fatal" not in beat.text()
    assert "Traceback" not in beat.text()
    after = project.jobs()
    assert list(after) == ["beat.every-two"]
    assert after["beat.every-two"][2]["everySec"] == 60


@pytest.mark.slow
def test_misconfigured_beat_reports_a_fix(project: Project) -> None:
    project.write(
        {**ENTRIES, "odd": "{'task': 'proj.note', 'schedule': 0.2}", "bare": "{'task': 'proj.note'}"}
    )
    beat = project.beat()
    assert "beat_schedule['odd']" in beat.text(), "a refused entry is logged"
    beat.wait_for_line("other_scheduler_ignored scheduler=former.Scheduler")
    assert beat.terminate() == 0
    assert len(project.jobs()) == len(ENTRIES), "and does not stop the others"
    project.database.execute("DELETE FROM jobs")
    project.env["TOCSIN_BEAT_STRICT"] = "true"
    beat = project.celery("beat", "-S", "beatshard.Scheduler")
    assert beat.wait(PATIENCE) == 1
    assert "Traceback" not in beat.text()
    assert "beat_schedule['bare']" in beat.text(), "every entry that has to be changed is named"
    assert "beat_schedule['odd']" in beat.text()
    assert "use an interval of at least one second" in beat.text()
    assert project.jobs() == {}
    project.env["TOCSIN_DATABASE_URL"] = project.env["PROJ_DATABASE"].rsplit("/", 1)[0] + "/nowhere"
    beat = project.celery("beat", "-S", "beatshard.Scheduler")
    assert beat.wait(PATIENCE) != 0
    assert "cannot be reached" in beat.text()
    assert 'CREATE DATABASE "nowhere"' in beat.text()
