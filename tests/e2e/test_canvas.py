"""Celery's canvas and tasks as steps of workflows, on the team's `celery worker`, compared with stock Celery."""

from __future__ import annotations

import re
import sys
from contextlib import ExitStack
from decimal import Decimal
from urllib.parse import urlsplit

import pytest
from celery import chord, group

from canvas_shop import DeclinedError
from tests.e2e.celery_shop import APP, Shop
from tests.support import previous
from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tocsin import durable
from tocsin.client import WorkflowFailedError
from tocsin.config import topology
from tocsin.workflows.celery_canvas.canvas_execution import BATCH_MESSAGES


@pytest.fixture(scope="module")
def module_shop(module_platform):
    with ExitStack() as stack:
        shop = Shop(module_platform, stack)
        shop.celery = stack.enter_context(shop.celery_worker())
        yield shop


@pytest.fixture
def shop(module_shop, shared_platform):
    module_shop.app.store.flushdb()
    return module_shop


@pytest.mark.gate
@pytest.mark.long
def test_large_result_arrives_whole_or_fails_once(shop):
    shop.worker(**APP)
    rows, echo = shop.tasks["rows"], shop.tasks["echo"]
    whole = shop.start(rows.s(40_000, case="whole") | echo.s(case="whole"))
    too_large = shop.start(shop.tasks["incompressible"].s(13_000_000, case="large"))
    assert repr(whole.result(PATIENCE)) == repr(rows(40_000, case="local"))
    with pytest.raises(WorkflowFailedError, match="too large for the API"):
        too_large.result(PATIENCE)
    assert shop.executions("large").total() == 1


@pytest.mark.slow
def test_only_exceptions_are_retried_and_errbacks_are_called_once(shop):
    shop.worker(**APP)
    errback = shop.tasks["errback"].s(case="errback")
    declined = shop.start(
        shop.tasks["decline"].s(case="declined").on_error(errback), retry_policy={"initial": "0s"}
    )
    ignored = [shop.start(shop.tasks["ignore"].s(case="ignored", label=label)) for label in (0, 1)]
    assert [run.wait(PATIENCE).status for run in (declined, *ignored)] == ["failed"] * 3
    assert [shop.executions(case).total() for case in ("declined", "errback", "ignored")] == [3, 1, 2]
    rejected = shop.start(shop.tasks["reject"].s(case="rejected"), retry_policy={"initial": "0s"})
    assert ("bad input" in rejected.wait(PATIENCE).error, shop.counts("rejected")) == (True, [2])
    spans = list(shop.client.workflow_timeline(declined.run_id))
    assert [span.name for span in spans] == ["decline", "tocsin.failure"]
    step = shop.platform.run(spans[0].run_id)
    assert ("raise DeclinedError" in step["traceback"], step["output"], declined.wait().output) == (
        True,
        None,
        None,
    )
    for name, classes in {"name": ["DeclinedError"], "class": [DeclinedError], "base": Exception}.items():
        final = shop.start(shop.tasks["decline"].s(case=name), non_retryable=classes)
        assert (final.wait(PATIENCE).status, shop.executions(name).total()) == ("failed", 1)


@pytest.mark.slow
def test_tasks_can_stop_their_chain_and_pass_on_their_headers(shop):
    shop.worker(**APP)
    stop, forward, echo = (shop.tasks[name] for name in ("stop", "forward", "echo"))
    assert shop.start(stop.s(case="stopped") | echo.si(case="stopped")).result(PATIENCE) is None
    assert shop.executions("stopped").total() == 1
    assert shop.start(forward.s(case="forward") | echo.s(case="forward")).result(PATIENCE) == "forwarded"


@pytest.mark.slow
def test_canvas_with_a_skipped_task_fails_unless_that_is_a_callback(shop):
    shop.worker(**APP)
    echo, locked = (shop.tasks[name].si(1, case="skipped") for name in ("echo", "locked"))
    for canvas in (
        echo.clone() | locked.clone() | echo.clone(),
        locked.clone(),
        chord([echo.clone(), locked.clone()], echo.clone(), app=shop.app),
    ):
        with pytest.raises(WorkflowFailedError, match="locked failed: the task was not sent"):
            shop.start(canvas).result(PATIENCE)
    assert shop.start(echo.clone().set(link=locked)).result(PATIENCE) == 1


@pytest.mark.slow
def test_frozen_id_of_a_chord_has_its_result(shop):
    shop.worker(**APP)
    echo = shop.tasks["echo"].s(case="frozen")
    canvas = chord([echo.clone((1,)), echo.clone((2,))], echo.clone(), app=shop.app)
    task_id = canvas.freeze().id
    assert shop.start(canvas).result(PATIENCE) == shop.app.backend.get_result(task_id) == [1, 2]


@pytest.mark.gate
@pytest.mark.long
def test_waiting_tasks_outlast_their_timeout_and_run_once(shop):
    shop.worker(**APP)
    options = {"timeout": "4s", "max_attempts": 1}
    retried = shop.start(shop.tasks["postpone"].s(7, case="retried"), **options)
    # The worker holds twelve tasks, so the last ones wait in the queue for longer than their timeout.
    limited = shop.start(group(shop.tasks["slow"].s(case="limited", label=n) for n in range(20)), **options)
    assert (retried.result(PATIENCE), limited.result(PATIENCE)) == ("late", list(range(20)))
    assert [shop.executions(case).total() for case in ("retried", "limited")] == [1, 20]


@pytest.mark.gate
@pytest.mark.long
def test_own_retries_are_multiplied_only_on_request(shop):
    shop.worker(**APP)
    task, no_backoff = shop.tasks["insist"], {"initial": "0s"}
    default = shop.start(task.s(case="default"), retry_policy=no_backoff)
    requested = shop.start(task.s(case="requested"), retry_policy=no_backoff, max_attempts=3)
    job = shop.start_job("insist", "job", retryPolicy=no_backoff)
    job_with_attempts = shop.start_job("insist", "two", retryPolicy=no_backoff | {"maxAttempts": 2})
    job_with_three = shop.start_job("insist", "three", retryPolicy=no_backoff | {"maxAttempts": 3})
    for run_id in (default.run_id, requested.run_id, job, job_with_attempts, job_with_three):
        assert "DeclinedError" in shop.platform.wait_for_end(run_id)["error"]
    assert shop.counts("default", "requested", "job", "two", "three") == [3, 9, 3, 6, 9]


@pytest.mark.gate
@pytest.mark.long
def test_large_chord_starts_in_batches_and_can_be_repaired(shop):
    shop.worker(**APP)
    echo, last = shop.tasks["echo"].s(case="members"), BATCH_MESSAGES + 10
    header = [shop.tasks["fragile"].s(0, case="fragile"), *(echo.clone((n,)) for n in range(1, last))]
    run = shop.start(chord(header, echo.clone(), app=shop.app), max_attempts=1)
    assert run.wait(PATIENCE).status == "failed"
    batches = "SELECT count(*) FROM runs WHERE task_kind = 'celery' GROUP BY created_at"
    assert max(shop.platform.database.execute(batches)) == (BATCH_MESSAGES,)
    shop.app.store.set("fragile-fixed", 1)
    repaired = shop.platform.client.post(f"/workflows/{run.run_id}/reset", json={}).raise_for_status().json()
    assert shop.client.workflow(repaired["runId"]).result(PATIENCE) == list(range(last))
    assert shop.counts("fragile", "members") == [2, last]


@pytest.mark.slow
def test_chord_whose_last_member_has_succeeded_can_be_repaired(shop):
    shop.worker(**APP)
    echo = shop.tasks["echo"].s(case="late")
    header = [shop.tasks["fragile"].s(0, case="fragile"), echo.clone((1,)).set(countdown=2)]
    run = shop.start(chord(header, echo.clone(), app=shop.app), max_attempts=1)
    assert run.wait(PATIENCE).status == "failed"
    shop.app.store.set("fragile-fixed", 1)
    repaired = shop.platform.client.post(f"/workflows/{run.run_id}/reset", json={}).raise_for_status().json()
    assert shop.client.workflow(repaired["runId"]).result(PATIENCE) == [0, 1]
    assert shop.counts("fragile", "late") == [2, 2]


@pytest.mark.slow
def test_cancellation_revokes_the_tasks_that_have_not_begun(shop):
    shop.worker(**APP)
    members = [shop.tasks["echo"].s(case="cancelled").set(queue="later") for _ in range(3)]
    task_ids = [member.freeze().id for member in members]
    run = shop.start(group(members))
    with shop.app.connection_for_write() as connection:
        eventually(lambda: topology.depth(connection, "later") == 3)
    run.cancel()
    assert run.wait(PATIENCE).status == "cancelled"
    shop.app.control.add_consumer("later")
    eventually(lambda: [shop.app.backend.get_state(task_id) for task_id in task_ids] == ["REVOKED"] * 3)
    assert shop.executions("cancelled").total() == 0


@pytest.mark.slow
def test_unknown_task_fails_with_its_name(shop):
    shop.worker(**APP)
    with pytest.raises(WorkflowFailedError, match=r"NotRegistered: .* has no task shop\.missing"):
        shop.start(shop.app.signature("shop.missing"), max_attempts=1).result(PATIENCE)


@pytest.mark.slow
def test_reset_repeats_only_the_failed_member_of_a_chord(shop):
    shop.worker(**APP)
    echo = shop.tasks["echo"].s(case="members")
    header = [echo.clone((1,)), shop.tasks["fragile"].s(2, case="fragile") | echo.clone(), echo.clone((3,))]
    run = shop.start(chord(header, echo.clone(), app=shop.app), max_attempts=1)
    assert run.wait(PATIENCE).status == "failed"
    shop.app.store.set("fragile-fixed", 1)
    repaired = shop.platform.client.post(f"/workflows/{run.run_id}/reset", json={}).raise_for_status().json()
    assert shop.client.workflow(repaired["runId"]).result(PATIENCE) == [1, 2, 3]
    assert [shop.executions(case).total() for case in ("fragile", "members")] == [2, 4]


@pytest.mark.slow
def test_job_builds_the_messages_of_each_run(shop):
    shop.worker(**APP)
    task = durable(shop.tasks["bill"].s(case="job") | shop.tasks["expiring"].s(case="job", label=7)).task
    job = shop.platform.create("report", "", task=task)
    for _ in range(2):
        assert shop.client.workflow(shop.platform.trigger(job)).result(PATIENCE) == 7
    assert sorted(shop.executions("job").values()) == [2, 2]


@pytest.mark.gate
@pytest.mark.long
def test_steps_pass_no_worker_of_another_app_and_jobs_only_one(shop):
    platform = shop.platform
    shop.worker(**APP).wait_for_line("celery_app_registered")
    shop.worker(TOCSIN_CELERY_APP="celery_beat.shop_app:app")
    shop.start(shop.tasks["echo"].s(case="direct") | shop.tasks["echo"].s(case="direct")).result(PATIENCE)
    job = platform.create(
        "bill", "", concurrency="allow", task={"celery": {"name": "bill", "kwargs": {"case": "job"}}}
    )
    routes = (
        "SELECT DISTINCT own IS NULL, release FROM runs WHERE task_kind = 'celery' AND release IS NOT NULL"
    )

    def has_routed_both():
        assert platform.wait_for_end(platform.trigger(job))["status"] == "succeeded"
        return {*platform.database.execute(routes)} == {
            (False, "celery:canvas_shop"),
            (True, "celery:canvas_shop"),
        }

    eventually(has_routed_both)


@pytest.mark.slow
def test_worker_does_not_answer_the_ping_of_its_app(shop):
    worker = shop.worker(**APP)
    name = "tocsin@" + re.findall(r"worker_ready worker=(\S+)", worker.text())[0]
    eventually(lambda: shop.app.control.ping([name]))
    replies = eventually(shop.app.control.ping)
    assert [node.partition("@")[0] for reply in replies for node in reply] == ["celery"]


@pytest.mark.slow
def test_worker_does_not_consume_a_queue_of_its_app(shop):
    """`add_consumer` reaches all workers, and tocsin's would discard the app's tasks as unknown."""
    worker = shop.worker(**APP)
    name = "tocsin@" + re.findall(r"worker_ready worker=(\S+)", worker.text())[0]
    eventually(lambda: shop.app.control.ping([name]))
    options = {"destination": [name], "timeout": PATIENCE}
    assert shop.app.control.add_consumer("reports", reply=True, **options) == [
        {name: {"error": "reports is not a queue of tocsin"}}
    ]
    assert "reports" not in [
        queue["name"] for queue in shop.app.control.inspect(**options).active_queues()[name]
    ]


@pytest.mark.slow
def test_report_outlasts_an_outage_of_the_api(shop):
    url = f"http://127.0.0.1:{reserve_port()}"
    shop.worker(**APP, TOCSIN_API_PUBLIC_URL=url)
    runs = [shop.start(shop.tasks["echo"].s(number, case="outage")) for number in range(5)]
    eventually(lambda: shop.executions("outage").total() == 5)  # the waiting reports block no process
    shop.celery.wait_for_line("report_deferred")
    shop.platform.process("api", "--port", str(urlsplit(url).port))
    assert [run.result(PATIENCE) for run in runs] == list(range(5))
    assert shop.executions("outage").total() == 5


@pytest.mark.slow
def test_pool_processes_that_end_leave_their_reports_to_the_worker(shop):
    url, platform = f"http://127.0.0.1:{reserve_port()}", shop.platform
    shop.worker(**APP, TOCSIN_API_PUBLIC_URL=url)
    command = "-m celery -A canvas_shop worker -l INFO -c 1 --max-tasks-per-child 1 --without-mingle -n once -Q once"
    worker = platform.start([sys.executable, *command.split()], name="once", C_FORCE_ROOT="1", **shop.env)
    try:
        run = shop.start(
            group(shop.tasks["echo"].s(number, case="once").set(queue="once") for number in range(3))
        )
        eventually(lambda: shop.executions("once").total() == 3)
        platform.process("api", "--port", str(urlsplit(url).port))
        assert (run.result(PATIENCE), shop.executions("once").total()) == ([0, 1, 2], 3)
        assert "report_failed" not in worker.text()
    finally:
        worker.kill()


@pytest.mark.gate
@pytest.mark.long
def test_repair_sends_a_corrected_argument_of_any_type(shop):
    env = {**APP, "TOCSIN_WORKFLOWS": "workflows.celery_steps"}
    first = shop.worker(**env, UPLOAD_PATH="wrong.pdf")
    run = shop.client.start_workflow("workflows.celery_steps.upload")
    assert run.wait(PATIENCE).status == "failed"
    assert first.terminate() == 0
    shop.worker(**env, UPLOAD_PATH="right.pdf")
    shop.app.store.set("upload-fixed", 1)
    repaired = shop.platform.client.post(f"/workflows/{run.run_id}/reset", json={}).raise_for_status().json()
    shop.client.workflow(repaired["runId"]).result(PATIENCE)
    assert sorted(re.findall(r"\w+\.pdf", " ".join(shop.executions("upload").elements()))) == [
        "kept.pdf",
        "right.pdf",
        "wrong.pdf",
    ]


def test_task_is_one_line_in_a_workflow(shop):
    shop.worker(**APP, TOCSIN_WORKFLOWS="workflows.celery_steps")
    assert shop.client.execute_workflow("workflows.celery_steps.checkout", wait_timeout=PATIENCE) == [
        repr(Decimal("9.90")), "123", ["decline", "DeclinedError"], "from an activity",
    ]  # fmt: skip
    assert ["'acme'" in record and "{7: (1, 2)}" in record for record in shop.executions("context")] == [True]


@pytest.mark.gate
@pytest.mark.long
def test_tasks_wait_for_a_process_with_their_app(shop):
    platform = shop.platform
    platform.database.execute("DELETE FROM celery_apps")
    shop.worker(TOCSIN_WORKFLOWS="workflows.shop")
    signature = shop.tasks["bill"].s(case="routed")
    shop.start(signature).result(PATIENCE)  # the message has its queue
    canvas = shop.client.workflow(
        platform.trigger(platform.create("routed", "", task=durable(signature).task))
    )
    waiting = "SELECT FROM runs WHERE error LIKE '%TOCSIN_CELERY_APP%'"
    platform.wait(lambda: platform.database.execute(waiting).rowcount)
    with_app = shop.worker(**APP)
    with_app.wait_for_line("celery_app_registered")
    canvas.result(PATIENCE)
    assert ["'billing'" in record for record in shop.executions("routed").elements()] == [True] * 2


@pytest.mark.gate
@pytest.mark.ci_cases("other0")
@pytest.mark.slow
@pytest.mark.parametrize(
    "other", [{}, {"TOCSIN_CELERY_APP": "celery_beat.shop_app:app"}, {**APP, "TOCSIN_NAMESPACE": "web"}]
)
def test_job_is_not_sent_by_a_worker_with_another_app_or_of_another_team(shop, other):
    platform, with_app = shop.platform, shop.worker(**APP)
    with_app.wait_for_line("celery_app_registered")
    with_app.terminate()
    shop.worker(**other)
    task = {"name": "bill", "kwargs": {"case": "job"}, "completion": "callback"}
    run = platform.trigger(platform.create("bill", "", task={"celery": task}))
    platform.wait(lambda: "belongs to the Celery app 'canvas_shop'" in (platform.run(run)["error"] or ""))
    shop.worker(**APP)
    assert (platform.wait_for_end(run)["status"], platform.run(run)["attempt"]) == ("succeeded", 1)
    assert ["'billing'" in record for record in shop.executions("job")] == [True]


@pytest.mark.gate
@pytest.mark.long
def test_live_canvas_of_release_0_3_ends_after_the_upgrade(shop):
    path = f"{previous.unpack('f47f598e')['PYTHONPATH']}:{APPS}"
    old = shop.worker(**APP, TOCSIN_WORKFLOWS="canvas_shop", PYTHONPATH=path)
    echo, gated = (shop.tasks[name].s(case="live") for name in ("echo", "gated"))
    signature = dict(chord([echo.clone((1,)), gated], echo.clone(), app=shop.app).set(queue="gpu"))
    live = shop.client.start_workflow("tocsin.canvas", signature, {"scheduleToCloseSec": 3600})
    eventually(lambda: shop.executions("live").total() == 2)
    assert old.terminate() == 0
    shop.worker(**APP)
    shop.app.store.rpush("live-gate", 1, 1)
    assert live.result(PATIENCE) == [1, "done"]
    assert shop.executions("live").total() == 3
    # The same start, as a stored job of that release makes it, now follows Celery's rules.
    assert shop.client.execute_workflow("tocsin.canvas", signature, wait_timeout=PATIENCE) == [1, "done"]
    assert sum("'gpu'" in record for record in shop.executions("live")) == 3


@pytest.mark.slow
def test_live_canvases_of_release_0_4_end_after_the_upgrade(shop):
    env = {**APP, "TOCSIN_WORKFLOWS": "workflows.celery_steps"}
    old = shop.worker(**env, PYTHONPATH=f"{previous.unpack('00d21a86')['PYTHONPATH']}:{APPS}")
    echo, gated = (shop.tasks[name].s(case="live") for name in ("echo", "gated"))
    signature = dict(chord([echo.clone((1,)), gated], echo.clone(), app=shop.app))
    canvas = shop.client.start_workflow("tocsin.celery_canvas", signature, {}, True)
    workflow = shop.client.start_workflow("workflows.celery_steps.two_steps", "live")
    eventually(lambda: sum("gated" in record for record in shop.executions("live").elements()) == 2)
    assert old.terminate() == 0
    shop.worker(**env)
    shop.app.store.rpush("live-gate", 1, 1)
    assert (canvas.result(PATIENCE), workflow.result(PATIENCE)) == ([1, "done"], "done")
    assert shop.executions("live").total() == 5
