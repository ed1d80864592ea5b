"""Celery's canvas and tasks as steps of workflows, on the team's `celery worker`, compared with stock Celery."""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import ExitStack
from decimal import Decimal
from urllib.parse import urlsplit

import pytest
from celery import chord, signals

from canvas_shop import QUEUES, Generator, make_app
from tests.support import previous
from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tocsin import Client, durable
from tocsin.client import WorkflowFailedError
from tocsin.embedded import EmbeddedBroker

APP = {"TOCSIN_CELERY_APP": "canvas_shop"}


class Shop:
    """The app in this process and in a Celery worker, on a platform without workers."""

    def __init__(self, platform: Platform, stack: ExitStack) -> None:
        self.platform, self.url = platform, str(platform.client.base_url)
        redis_url = stack.enter_context(EmbeddedBroker()).url
        self.env = {"CANVAS_REDIS": redis_url, "PYTHONPATH": str(APPS), "TOCSIN_API_URL": self.url}
        self.app = stack.enter_context(make_app(platform.broker_url, redis_url))
        stack.callback(signals.before_task_publish.disconnect, self.app.receivers[0])
        stack.callback(signals.task_postrun.disconnect, self.app.receivers[1])
        self.tasks, self.client = self.app.tasks, stack.enter_context(Client(self.url))
        command = f"-m celery -A canvas_shop worker -l INFO -c 2 --without-mingle --without-gossip -Q {','.join(QUEUES)}"
        self.celery = platform.start([sys.executable, *command.split()], name="celery", **self.env)
        stack.callback(self.celery.kill)
        self.celery.wait_for_line(r"celery@\S+ ready")

    def worker(self, **env):
        return self.platform.worker(**self.env | env)

    def start(self, signature, **options):
        return self.client.workflow(durable(signature, **options).start(server=self.url))

    def executions(self, case):
        return Counter(record.decode() for record in self.app.store.lrange(case, 0, -1))


@pytest.fixture(scope="module")
def module_shop(module_platform):
    with ExitStack() as stack:
        yield Shop(module_platform, stack)


@pytest.fixture
def shop(module_shop, shared_platform):
    module_shop.app.store.flushdb()
    return module_shop


def stock_outcome(result):
    """Read the stored result. `get` would wait forever for the steps after an ignored task."""
    if hasattr(result, "results"):
        return [stock_outcome(member) for member in result.results]
    if not result.successful():
        raise WorkflowFailedError("stock", "failed", None, None, None)
    return result.result


def outcome(function, *args):
    try:
        return repr(function(*args))
    except WorkflowFailedError:
        return "failed"


@pytest.mark.slow
@pytest.mark.ci_cases("16")
@pytest.mark.parametrize("seeds", [range(16), range(16, 590)], ids=lambda seeds: str(len(seeds)))
def test_generated_canvases_agree_with_stock_celery(shop, seeds, monkeypatch):
    monkeypatch.setattr("celery._state._tls.current_app", shop.app)
    # Nothing waits for a result, so no subscription is needed that would outlive the server.
    monkeypatch.setattr(shop.app.backend.result_consumer, "consume_from", lambda task_id: None)
    shop.worker(**APP)
    stock, runs, refusals = {}, {}, []
    for seed in seeds:
        try:
            runs[seed] = shop.start(Generator(shop.app, seed, f"durable-{seed}").canvas(), max_attempts=1)
        except ValueError as error:
            refusals.append(str(error))
        else:
            stock[seed] = Generator(shop.app, seed, f"stock-{seed}").canvas().apply_async()
    print(f"{len(runs)} canvases were compared, and {len(refusals)} refused")
    assert all("once for each member" in refusal for refusal in refusals)
    assert len(refusals) <= len(seeds) // 20
    outcomes = {seed: outcome(run.result, PATIENCE) for seed, run in runs.items()}
    eventually(lambda: shop.app.store.get("unfinished") == b"0")
    differences = []
    for seed in runs:
        expected = outcome(stock_outcome, stock[seed])
        stock_executions, executions = (shop.executions(f"{side}-{seed}") for side in ("stock", "durable"))
        assert stock_executions
        if (expected, stock_executions) != (outcomes[seed], executions):
            differences.append(
                f"{seed}: {Generator(shop.app, seed, '').canvas()}\n  stock: {expected} {list(stock_executions - executions)}\n"
                f"  durable: {outcomes[seed]} {list(executions - stock_executions)} {runs[seed].wait().error}"
            )
    if differences:
        pytest.fail("\n".join(differences))


@pytest.mark.slow
def test_large_result_arrives_whole_or_fails_once(shop):
    shop.worker(**APP)
    rows, echo = shop.tasks["rows"], shop.tasks["echo"]
    whole = shop.start(rows.s(8000, case="whole") | echo.s(case="whole"))
    too_large = {count: shop.start(rows.s(count, case=f"large-{count}")) for count in (25_000, 200_000)}
    assert repr(whole.result(PATIENCE)) == repr(rows(8000, case="local"))
    for count, run in too_large.items():
        with pytest.raises(WorkflowFailedError, match="too large for the API"):
            run.result(PATIENCE)
        assert shop.executions(f"large-{count}").total() == 1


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
    assert [span.name for span in shop.client.workflow_timeline(declined.run_id)] == [
        "decline",
        "tocsin.errbacks",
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


def test_task_is_one_line_in_a_workflow(shop):
    shop.worker(**APP, TOCSIN_WORKFLOWS="workflows.celery_steps")
    assert shop.client.execute_workflow("workflows.celery_steps.checkout", wait_timeout=PATIENCE) == [
        repr(Decimal("9.90")), "123", ["decline", "DeclinedError"], "from an activity",
    ]  # fmt: skip


@pytest.mark.slow
def test_tasks_wait_for_a_process_with_their_app(shop):
    platform = shop.platform
    shop.worker(TOCSIN_WORKFLOWS="workflows.shop")
    canvas = shop.start(shop.tasks["bill"].s(case="routed"))
    waiting = "SELECT FROM runs WHERE error LIKE '%TOCSIN_CELERY_APP%'"
    platform.wait(lambda: platform.database.execute(waiting).rowcount)
    with_app = shop.worker(**APP)
    with_app.wait_for_line("celery_app_registered")
    canvas.result(PATIENCE)
    assert ["'billing'" in record for record in shop.executions("routed")] == [True]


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
