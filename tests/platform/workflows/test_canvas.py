"""Celery's canvas as a durable workflow: without services, and on the team's own `celery worker`."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, chain, chord, group

import tocsin_tasks
from tests.support.processes import team_worker
from tests.support.tools import install_track
from tests.support.workflows import Shop, result
from tocsin import durable, workflow
from tocsin.testing import Environment
from tocsin.workflows.canvas import canvas
from tocsin.workflows.testing import no_worker, run
from tocsin_tasks.celery_tasks.tracking.recording import record

PROJECT = """
    import os
    import tocsin_tasks
    from celery import Celery
    app = tocsin_tasks.track(Celery("team", broker=os.environ["TEAM_BROKER"]))
    app.conf.update(task_default_queue="team", task_ignore_result=True)

    @app.task(name="team.add")
    def add(*numbers):
        return sum(numbers)

    @app.task(name="team.total")
    def total(numbers):
        return sum(numbers)
"""
app = tocsin_tasks.track(Celery("team", set_as_current=False))


@app.task(name="team.add")
def add(*numbers: int) -> int:
    return sum(numbers)


@app.task(name="team.total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@pytest.fixture(autouse=True)
def current_app(monkeypatch) -> None:
    monkeypatch.setattr("celery._state._tls.current_app", app)


def _locally(task: dict[str, Any]) -> Any:
    return {"team.add": add, "team.total": total}[task["name"]](*task["args"], **task["kwargs"])


@pytest.mark.parametrize(
    ("signature", "comes_to"),
    [
        (add.s(1, 2), 3),
        (chain(add.s(1), add.s(2), add.s(3)), 6),
        (chain(add.s(1), add.si(2), add.s(3)), 5),
        (group(add.s(1), add.s(2)), [1, 2]),
        (chord([add.s(n) for n in range(5)], total.s()), 10),
        (chain(add.s(1), group(add.s(1), add.s(2)), total.s()), 5),
        (chain(add.s(1), chord([add.s(1), add.s(2)], total.s()), add.s(10)), 15),
        (group([], app=app), []),
    ],
)
def test_canvas_runs_in_the_test_environment(signature: Any, comes_to: Any) -> None:
    made = durable(signature).task["workflow"]["args"]
    assert run(canvas, *made, activities={"celery": _locally}).result == comes_to


def test_tasks_and_errbacks_run_in_the_environment_of_an_application() -> None:
    errors = []

    @app.task(name="team.errback", shared=False)
    def errback(request, error, traceback):
        errors.append((request.id, request.args, type(error), "Traceback" in traceback))

    with Environment() as environment:
        durable(add.s(Decimal("9.90")) | add.s(1)).start("sum")
        durable(add.s("text").set(task_id="sum-7").on_error(errback.s())).start("mistake")
        assert environment.client.workflow("sum").result() == Decimal("10.90")
        assert environment.client.workflow("mistake").wait().status == "failed"
    assert errors == [("sum-7", ["text"], TypeError, True)]


def test_workflow_leaves_its_chain_unchanged_as_a_replay_does() -> None:
    steps = add.s(1) | add.s(2)

    @workflow(name="team.twice")
    async def twice() -> list[int]:
        return [await workflow.task(celery=steps) for _ in range(2)]

    assert (run(twice).result, steps.options) == ([3, 3], {})


def test_heartbeat_gets_a_warning() -> None:
    with pytest.warns(UserWarning, match="heartbeat has no effect"):
        durable(add.s(1), heartbeat="2s")


def test_options_apply_to_each_task() -> None:
    made = durable(add.s(1, 2), schedule_to_close="1h", timeoutSec=5).task["workflow"]["args"]
    history = run(canvas, *made, activities={"celery": _locally}).history
    expected = {
        "timeoutSec": 5,
        "scheduleToCloseSec": 3600,
        "nonRetryable": ["celery.exceptions.MaxRetriesExceededError"],
    }
    assert history[1].data["options"] == expected
    with pytest.raises(ValueError, match=r"durable: unknown option .retries.; write max_attempts"):
        durable(add.s(1, 2), **{"retries": 3})


def test_options_of_a_signature_are_sent() -> None:
    sent = add.s(1, 2).set(queue="q", expires=60, time_limit=9, soft_time_limit=8, headers={"tenant": "a"})
    tasks: list[dict[str, Any]] = []
    run(canvas, *durable(sent).task["workflow"]["args"], activities={"celery": tasks.append})
    (task,) = tasks
    named = {key: task[key] for key in ("queue", "expiresSec", "timeLimitSec", "softTimeLimitSec")}
    assert named == {"queue": "q", "expiresSec": 60, "timeLimitSec": 9, "softTimeLimitSec": 8}
    assert task["headers"]["tenant"] == "a"


@pytest.mark.parametrize(
    ("signature", "message"),
    [
        (add.s({1, 2}), "set is not JSON serializable"),
        (add.s(1) | add.s((1, 2)).set(serializer="yaml"), r"JSON would change the argument \(1, 2\)"),
        ([add.s(1)], "is not a Celery signature"),
    ],
)
def test_task_of_a_job_is_refused_if_json_cannot_keep_it(signature: Any, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        _ = durable(signature).task


def test_eager_app_executes_a_canvas_without_a_server(monkeypatch) -> None:
    monkeypatch.setitem(app.conf, "task_always_eager", True)
    sums = []

    @app.task(name="team.keep", shared=False)
    def keep(numbers):
        sums.append(total.delay(numbers).get(disable_sync_subtasks=False))
        return sums[-1]

    signature = chord([add.s(1), add.s(2)], keep.s())
    durable(signature).start("sum", server="http://127.0.0.1:1")
    with Environment() as environment:
        durable(signature).start("sum")
        assert environment.client.workflow("sum").result() == 3
    assert sums == [3, 3]


def test_retries_replacements_and_large_groups_run_in_the_environment() -> None:
    @app.task(name="team.spread", bind=True, shared=False)
    def spread(self, count):
        if not self.request.retries:
            raise self.retry(countdown=3600)
        return self.replace(group(add.s(number) for number in range(count)))

    with Environment() as environment:
        durable(spread.s(200) | total.s()).start("sum")
        assert environment.client.workflow("sum").result() == sum(range(200))


def test_result_keeps_what_the_serializer_of_the_app_keeps(monkeypatch) -> None:
    monkeypatch.setitem(app.conf, "result_serializer", "pickle")
    monkeypatch.setitem(app.conf, "accept_content", ["pickle"])

    @app.task(name="team.pair", shared=False, serializer="pickle")
    def pair(*items):
        return items

    @workflow(name="team.pairs")
    async def pairs() -> str:
        return repr(await workflow.task(celery=chord([pair.s({1}), pair.s(2)], pair.s())))

    assert run(pairs).result == "([({1},), (2,)],)"


def test_countdown_is_a_timer_and_counts_towards_the_expiry() -> None:
    tasks: list[dict[str, Any]] = []
    made = durable(add.s(1).set(countdown=86_400, expires=86_460)).task["workflow"]["args"]
    assert run(canvas, *made, activities={"celery": tasks.append}).took == timedelta(days=1)
    assert [round(task["expiresSec"]) for task in tasks] == [60]


@pytest.mark.parametrize("limit", ["schedule_to_start", "schedule_to_close"])
def test_task_that_no_worker_sends_ends_at_its_limit(limit: str) -> None:
    made = record(add.s(1)), durable(add.s(1), **{limit: "2h"}).options
    ended = run(canvas, *made, activities={"celery": no_worker})
    assert (ended.took, "team.add failed" in ended.error) == (timedelta(hours=2), True)


@pytest.mark.slow
@pytest.mark.layouts("command")  # needs other kinds of tasks
def test_chord_on_the_team_s_workers(shop: Shop, tmp_path: Path) -> None:
    (tmp_path / "team.py").write_text(textwrap.dedent(PROJECT))
    url = str(shop.platform.client.base_url)
    with team_worker(tmp_path, shop.platform.broker_url) as team:
        team.wait_for_line("ready")
        shop.worker(TOCSIN_API_PUBLIC_URL=url)
        caller = Celery(set_as_current=False)  # a program without the app
        header = [caller.signature("team.add", (n,), queue="team") for n in range(10)]
        body = caller.signature("team.total", queue="team")
        run_id = durable(chord(header, body, app=caller)).start("report", server=url)
        assert result(shop, run_id) == 45


@pytest.mark.parametrize(("options", "executions"), [({}, 3), ({"retryPolicy": {"maxAttempts": 2}}, 6)])
def test_own_retries_are_multiplied_only_on_request(options, executions) -> None:
    calls = []

    @app.task(name=f"team.insist{executions}", autoretry_for=(LookupError,), max_retries=2, shared=False)
    def insist():
        calls.append(1)
        raise LookupError

    assert (run(canvas, record(insist.s()), options).error.count("LookupError"), len(calls)) == (
        1,
        executions,
    )


@pytest.mark.slow
def test_hooks_of_two_packages_wrap_celery_once(tmp_path) -> None:
    program = """
        from celery import Celery
        from tocsin_tasks.celery_tasks.tracking import recording as full
        from tocsin_track import recording as light

        signature, methods = Celery(broker="memory://").signature("task"), set()
        for _ in range(2):
            assert [len(hook.record(signature.clone())["messages"]) for hook in (full, light)] == [1, 1]
            methods.add(Celery.send_task)
        assert len(methods) == 1
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(program)], cwd=install_track(tmp_path), check=True)
