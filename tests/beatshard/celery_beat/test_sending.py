"""Errors of the app and of the broker, task IDs and connections, with a runner as it is inside beat."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from uuid import NAMESPACE_URL, uuid4, uuid5

import pytest
import redis
from celery import Celery, Task

from tests.beatshard.celery_beat.sending import NOW, claimed, received, result_of, runner_of
from tests.support.ports import reserve_port
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.model.problems import parse_job
from tocsin.store.attempts.records import Claimed, Ending
from tocsin_tasks.app import make_app
from tocsin_tasks.celery_tasks.runner import app_of

pytestmark = pytest.mark.integration

ENTRY = {"task": "team.tick", "schedule": 1}


def due_now() -> Claimed:
    """Return a run that is not late, however long ago the tests were collected."""
    return claimed((NOW - clock.now()).total_seconds())


@pytest.fixture(params=["redis_url", "rabbitmq_vhost"])
def app(request: pytest.FixtureRequest) -> Iterator[Celery]:
    with Celery("team", broker=request.getfixturevalue(request.param), set_as_current=False) as app:
        app.conf.update(task_default_queue=uuid4().hex, beat_schedule={"tick": dict(ENTRY)})
        yield app


def test_exception_of_the_app_ends_the_run(app: Celery) -> None:
    errors = [RuntimeError("already queued"), redis.ConnectionError("no lock"), TimeoutError("no tenant")]

    class Locked(Task):  # type: ignore[misc]
        def apply_async(self, *args: Any, **options: Any) -> Any:
            raise errors.pop()

    @app.task(name="team.tick", base=Locked, shared=False)
    def tick() -> None: ...

    runner = runner_of(app)
    for error in reversed(errors.copy()):
        result = result_of(runner, due_now())
        assert (result.ending, result.reason) == (Ending.FAILED, "permanent")
        assert result.error == f"the app did not send the task: {type(error).__name__}: {error}"
    assert (received(app), runner.problems()) == ([], [])


@pytest.mark.slow
def test_unreachable_broker_is_retried() -> None:
    app = Celery("team", broker=f"redis://127.0.0.1:{reserve_port()}", set_as_current=False)
    result = result_of(runner_of(app), due_now())
    assert (result.ending, result.reason) == (Ending.RETRY, "connection")


def test_message_that_the_broker_rejects_is_retried(app: Celery) -> None:
    name = app.conf.task_default_queue
    if app.conf.broker_url.startswith("redis"):
        redis.Redis.from_url(app.conf.broker_url).set(name, "not a list")
    else:
        app.amqp.queues.add(name, queue_arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    # As in a Django project: in Celery 5.6 a key with the prefix hides the same setting without it.
    app.conf.__dict__["prefix"] = "CELERY_"
    app.conf["CELERY_BROKER_TRANSPORT_OPTIONS"] = {"visibility_timeout": 7200}
    result = result_of(runner_of(app), due_now())
    assert (result.ending, result.reason) == (Ending.RETRY, "connection")


def test_task_ids_follow_the_setting_and_the_entry(app: Celery) -> None:
    run = due_now()
    run_id, as_uuid = str(run.lease.key), runner_of(app, celery_task_id="uuid")
    for runner in (runner_of(app), as_uuid, as_uuid):
        assert result_of(runner, run).ending == Ending.SUCCEEDED
    app.conf.beat_schedule["tick"]["options"] = {"task_id": "own"}
    result_of(as_uuid, run)
    derived = (str(uuid5(NAMESPACE_URL, run_id)), run_id)
    ids = [(headers["id"], headers.get("tocsin-run-id")) for headers in received(app)]
    assert ids == [(run_id, None), derived, derived, ("own", run_id)]


def test_option_that_jobs_lack_is_not_mistaken_for_their_task() -> None:
    with pytest.raises(InvalidError) as refused:
        parse_job({"name": "tick", "task": {"celery": {"name": "team.tick", "taskId": "own"}}})
    assert refused.value.problems[0].fix == "remove taskId"


def test_variables_of_celery_do_not_redirect_the_apps_of_tocsin(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("BROKER_URL", "BROKER_READ_URL", "BROKER_WRITE_URL"):
        monkeypatch.setenv(f"CELERY_{name}", "memory://team")
    monkeypatch.setenv("CELERY_RESULT_BACKEND", "not-installed")
    settings = Settings(broker_url="memory://own")
    for app in (make_app(settings), app_of(settings)):
        connections = (app.connection(), app.connection_for_read(), app.connection_for_write())
        assert {connection.hostname for connection in connections} == {"own"}
        assert type(app.backend).__name__ == "DisabledBackend"
