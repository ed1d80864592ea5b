"""Changes of a row between the last copy and the sending, and connections of the app's code."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from celery import Celery, Task
from msgspec.structs import replace

from tests.beatshard.celery_beat.django.beats import change, job
from tests.beatshard.celery_beat.sending import received, result_of, results_of, runner_of
from tests.beatshard.celery_beat.sent_messages import claimed_run
from tests.support.patience import PATIENCE
from tocsin.store.attempts.records import Claimed, Ending
from tocsin_tasks.celery_tasks import current_rows
from tocsin_tasks.celery_tasks.runner import CeleryRunner

DAY = timedelta(days=1)


@pytest.fixture
def app(redis_url: str) -> Iterator[Celery]:
    with Celery("site", broker=redis_url, set_as_current=False) as app:
        app.conf.task_default_queue = uuid4().hex
        yield app


@pytest.fixture
def runner(app: Celery) -> CeleryRunner:
    return runner_of(app)


@pytest.fixture
def database(site: dict[str, str]) -> Iterator[psycopg.Connection[Any]]:
    """A second connection to Django's database."""
    address = {name: site[f"SITE_{name.upper()}"] for name in ("port", "user", "password")}
    with psycopg.connect(host="127.0.0.1", dbname=site["SITE_DATABASE"], autocommit=True, **address) as conn:
        yield conn


def fired(row: Any) -> Claimed:
    """Return a run that is due now, from a copy of the row as it is now."""
    now = datetime.now(UTC)
    document = job(row, now).document()
    rule = {"schedule": document["schedule"], "catchUp": document["catchUp"]}
    fields = rule | {"labels": {"source": "beat", "app": "team"}}
    return replace(claimed_run(document["name"], now), task=document["task"], job=fields, is_scheduled=True)


def test_run_is_not_sent_after_its_row_has_changed(app: Celery, runner: CeleryRunner, task: Any) -> None:
    now = datetime.now(UTC)
    cases: list[tuple[dict[str, Any], Any, str]] = [
        ({"at": now}, lambda m: m.PeriodicTask.objects.all().delete(), "was deleted"),
        ({"every": 60}, lambda m: m.PeriodicTask.objects.update(enabled=False), "was disabled"),
        ({"every": 60}, lambda m: m.PeriodicTask.objects.update(args="["), "is not valid"),
        ({"at": now}, lambda m: m.ClockedSchedule.objects.update(clocked_time=now + DAY), "has other times"),
        ({"every": 60}, lambda m: m.PeriodicTask.objects.update(start_time=now + DAY), "has other times"),
        ({"every": 60}, lambda m: m.PeriodicTask.objects.update(expires=now), "has other times"),
        ({"every": 60}, lambda m: m.IntervalSchedule.objects.update(every=90), "has other times"),
        ({"cron": "*/7 4 * * 1-5"}, lambda m: m.CrontabSchedule.objects.update(hour="5"), "has other times"),
        (
            {"cron": "0 4 1 * *"},
            lambda m: m.CrontabSchedule.objects.update(timezone="UTC"),
            "has other times",
        ),
    ]
    for number, (fields, edit, reason) in enumerate(cases):
        run = fired(task(f"task {number}", **fields))
        assert result_of(runner, run).ending == Ending.SUCCEEDED
        change(edit)
        result = result_of(runner, run)
        assert (result.ending, reason in str(result.error)) == (Ending.CANCELLED, True), number
        assert len(received(app)) == 1
    manual = replace(run, is_scheduled=False)
    assert result_of(runner, manual).ending == Ending.SUCCEEDED


def test_rows_of_waiting_tasks_are_read_together(
    app: Celery, runner: CeleryRunner, task: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    queries, read = [], current_rows._read
    monkeypatch.setattr(current_rows, "FRESH_SECONDS", PATIENCE)
    monkeypatch.setattr(current_rows, "_read", lambda keys: queries.append(len(keys)) or read(keys))
    runs = [fired(task(name, every=60)) for name in "abcd"]
    change(lambda m: m.PeriodicTask.objects.filter(name="b").delete())
    change(lambda m: m.PeriodicTask.objects.filter(name="c").update(args='["new"]'))
    endings = [result.ending for result in results_of(runner, runs)]
    assert endings == [Ending.SUCCEEDED, Ending.CANCELLED, Ending.SUCCEEDED, Ending.SUCCEEDED]
    assert ["new" in headers["argsrepr"] for headers in received(app)] == [False, True, False]
    result_of(runner, runs[-1])
    assert queries == [4, 1]


@pytest.mark.slow
def test_present_arguments_are_sent_unless_the_table_is_locked(
    app: Celery, runner: CeleryRunner, task: Any, database: psycopg.Connection[Any]
) -> None:
    run = fired(task("one", every=60, args='["old"]'))
    change(lambda m: m.PeriodicTask.objects.update(args='["new"]'))
    result_of(runner, run)
    with database.transaction():
        database.execute("LOCK TABLE django_celery_beat_periodictask")
        result_of(runner, run)
        result_of(runner, run)
    assert [headers["argsrepr"] for headers in received(app)] == ["['new']", "['old']", "['old']"]


@pytest.mark.slow
def test_connections_that_the_database_has_closed_are_replaced(
    app: Celery, runner: CeleryRunner, task: Any, database: psycopg.Connection[Any]
) -> None:
    from django.db import connection

    class PerTenant(Task):  # type: ignore[misc]
        def apply_async(self, args: Any, *more: Any, **options: Any) -> Any:
            return super().apply_async(
                [*args, change(lambda m: m.PeriodicTask.objects.count())], *more, **options
            )

    @app.task(name="site.note", base=PerTenant, shared=False)
    def note(*args: Any) -> None: ...

    run = fired(task("one", every=60))
    result_of(runner, run)
    change(lambda m: m.PeriodicTask.objects.update(args='["new"]'))
    connection.close()
    database.execute(
        "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity"
        " WHERE datname = current_database() AND pid <> pg_backend_pid()"
    )
    result_of(runner, run)
    assert [headers["argsrepr"] for headers in received(app)] == ["[1]", "['new', 1]"]
