"""A Celery task is repeated only when it is known to be lost. The broker is RabbitMQ, and Redis in the long cases."""

from __future__ import annotations

from contextlib import ExitStack
from urllib.parse import urlsplit

import celery
import psutil
import pytest
from celery import chord
from kombu import Connection

from beatshard.publishing import encoding
from canvas_shop import QUEUES
from tests.e2e.celery_shop import APP, Shop
from tests.support import previous
from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.relay import Relay
from tests.support.tools import install_track
from tocsin import durable
from tocsin.client import WorkflowFailedError
from tocsin.config import topology
from tocsin.embedded import EmbeddedBroker
from tocsin.ids import PARTITIONS
from tocsin.store.triggers import partitions

NO_BACKOFF = {"initial": "0s"}
# RabbitMQ delivers a message again as soon as its connection is cut.
ONLY_RABBITMQ = pytest.mark.parametrize("module_shop", ["rabbitmq"], indirect=True)


@pytest.fixture(scope="module", params=["rabbitmq", pytest.param("redis", marks=pytest.mark.long)])
def module_shop(request, databases, template_database, new_broker):
    with ExitStack() as stack:
        name = databases.create(template=template_database)
        stack.callback(databases.drop, name)
        is_redis = request.param == "redis"
        broker = stack.enter_context(EmbeddedBroker()).url if is_redis else stack.enter_context(new_broker())
        platform = stack.enter_context(Platform(databases.server.url_of(name), broker))
        platform.node()
        yield Shop(platform, stack)


@pytest.fixture
def shop(module_shop):
    module_shop.app.store.flushdb()
    with module_shop.app.connection_for_write() as connection:
        for queue in filter(lambda queue: topology.depth(connection, queue), QUEUES):
            connection.default_channel.queue_purge(queue)
    with module_shop.platform.one_test():
        yield module_shop


@pytest.fixture
def gateway(shop):
    """Start a worker whose tasks report through a relay."""
    with Relay(urlsplit(shop.url).port) as relay:
        shop.worker(**APP, TOCSIN_API_PUBLIC_URL=f"http://127.0.0.1:{relay.port}")
        yield relay


def wait_for_runs(shop, count, condition):
    statement = f"SELECT FROM runs WHERE task_kind = 'celery' AND {condition}"
    shop.platform.wait(lambda: shop.platform.database.execute(statement).rowcount == count)


def expire_lease_of_first_attempt(shop):
    """Expire the lease until the attempt has ended, because a report that is on its way can renew the lease."""
    statement = """
        UPDATE runs SET lease_expires_at = CASE WHEN suspension = 'callback' THEN now() ELSE lease_expires_at END
        WHERE task_kind = 'celery' AND attempt = 1 AND finished_at IS NULL
    """
    eventually(lambda: not shop.platform.database.execute(statement).rowcount, interval=1)


def pass_time(shop, count, hours):
    """Move the limits of the awaited tasks. In tests, a lease lasts an hour."""
    wait_for_runs(shop, count, "suspension = 'callback'")
    shop.platform.database.execute(
        "UPDATE runs SET lease_expires_at = greatest(now(), lease_expires_at - %(time)s::interval),"
        " deadline_at = deadline_at - %(time)s::interval WHERE suspension = 'callback'",
        {"time": f"{hours} hours"},
    )


def gated_chain(shop, case, name="gated"):
    return shop.tasks[name].s(case=case) | shop.tasks["echo"].s(case=f"after-{case}")


def test_tasks_of_a_killed_worker_are_repeated_before_their_timeout(shop):
    shop.worker(**APP)
    with shop.celery_worker("-c 2"):
        step = shop.start(gated_chain(shop, "step"), timeout="24h", retry_policy=NO_BACKOFF)
        job = shop.start_job("gated", "job", timeout="24h", retryPolicy=NO_BACKOFF)
        eventually(lambda: shop.counts("step", "job") == [1, 1])
        prefetched = shop.start(
            shop.tasks["echo"].s(7, case="prefetched"), timeout="24h", retry_policy=NO_BACKOFF
        )
        wait_for_runs(shop, 3, "delivery ? 'state'")
    with shop.celery_worker("-c 2"):
        shop.platform.database.execute(
            "UPDATE runs SET lease_expires_at = now() WHERE suspension = 'callback' AND lease_expires_at < now() + '1 h'"
        )
        shop.open_gates("step", "job")
        assert (step.result(PATIENCE), prefetched.result(PATIENCE)) == ("done", 7)
        runs = shop.first_step(step), shop.platform.wait_for_end(job)
    assert [(run["status"], run["attempts"][0]["reason"]) for run in runs] == [
        ("succeeded", "lease_expired")
    ] * 2
    assert shop.counts("step", "after-step", "job", "prefetched") == [2, 1, 2, 1]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_slow_tasks_fail_without_a_copy(shop, pool):
    shop.worker(**APP)
    name = "hold_gil" if pool == "prefork" else "gated"
    with shop.celery_worker(f"-c 4 -P {pool}"):
        step, job = shop.start(gated_chain(shop, "step", name)), shop.start_job(name, "job", timeout="1h")
        eventually(lambda: shop.counts("step", "job") == [1, 1])
        wait_for_runs(shop, 2, f"begun_attempt = 1 AND (delivery ? 'hasLease') = {pool == 'prefork'}")
        shop.platform.database.execute("UPDATE runs SET deadline_at = now() WHERE begun_attempt = 1")
        with pytest.raises(WorkflowFailedError, match="not repeated because it still runs"):
            step.result(PATIENCE)
        run = shop.platform.wait_for_end(job)
    assert (run["status"], run["reason"], run["attempt"]) == ("failed", "timeout", 1)
    assert shop.counts("step", "job") == [1, 1]


@pytest.mark.gate
@pytest.mark.ci_cases("prefork-rabbitmq")
@pytest.mark.slow
@ONLY_RABBITMQ
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_redelivered_task_runs_only_after_its_first_copy_has_died(shop, pool):
    shop.worker(**APP)
    with shop.celery_worker(f"-c 2 -P {pool}"):
        run = shop.start(shop.tasks["gated_late_ack"].s(case="copies"), max_attempts=1)
        wait_for_runs(shop, 1, "begun_attempt = 1")
        eventually(lambda: shop.counts("copies") == [1])
    with shop.celery_worker(f"-c 2 -P {pool}") as worker:
        worker.wait_for_line("task_discarded")
        assert shop.counts("copies") == [1]
        shop.open_gates("copies")
        expire_lease_of_first_attempt(shop)
        assert (run.result(PATIENCE), shop.counts("copies")) == ("done", [2])


@pytest.mark.slow
@ONLY_RABBITMQ
def test_retry_that_waits_for_the_broker_keeps_its_lease_and_runs_once(shop):
    port = urlsplit(shop.platform.broker_url).port
    shop.worker(**APP)
    with Relay(port) as relay:
        broker_url = shop.platform.broker_url.replace(f":{port}", f":{relay.port}")
        with shop.celery_worker("-c 2", CANVAS_BROKER=broker_url) as worker:
            run = shop.start(shop.tasks["gated_retry"].s(case="retry"), max_attempts=2)
            eventually(lambda: shop.counts("retry") == [1])
            relay.lead_to(reserve_port())
            relay.cut()
            shop.open_gates("retry")
            worker.wait_for_line("retry_not_published")
            wait_for_runs(shop, 1, "delivery ->> 'state' = 'running' AND delivery ? 'hasLease'")
            relay.lead_to(port)
            assert run.result(PATIENCE) is None
            worker.wait_for_line("task_discarded")
    assert shop.counts("retry") == [2]


@pytest.mark.slow
@ONLY_RABBITMQ
def test_replacement_waits_for_the_broker_without_using_an_attempt(shop):
    port = urlsplit(shop.platform.broker_url).port
    cases = ("task", "chain", "chord")
    shop.worker(**APP)
    with Relay(port) as relay:
        broker_url = shop.platform.broker_url.replace(f":{port}", f":{relay.port}")
        with shop.celery_worker("-c 3", CANVAS_BROKER=broker_url) as worker:
            jobs = [shop.start_job("gated_replace", case, retryPolicy={"maxAttempts": 1}) for case in cases]
            eventually(lambda: shop.counts(*cases) == [1, 1, 1])
            relay.lead_to(reserve_port())
            relay.cut()
            shop.open_gates(*cases)
            for job in jobs:
                worker.wait_for_line(f"replacement_not_published id={job}")
            relay.lead_to(port)
            assert [shop.platform.wait_for_end(job)["status"] for job in jobs] == ["succeeded"] * 3
    assert shop.counts(*cases) == [1, 1, 1]
    assert shop.counts(*(f"{case}-replacement" for case in cases)) == [1, 2, 3]


@pytest.mark.gate
@pytest.mark.parametrize("module_shop", [pytest.param("redis", marks=pytest.mark.long)], indirect=True)
@pytest.mark.parametrize(("name", "calls"), [("gated_retry", 2), ("gated_replace", 1)])
def test_connection_lost_while_declaring_a_queue_uses_no_attempt(shop, name, calls):
    port = urlsplit(shop.platform.broker_url).port
    shop.worker(**APP)
    with Relay(port) as relay:
        broker_url = shop.platform.broker_url.replace(f":{port}", f":{relay.port}")
        with shop.celery_worker("-c 1", CANVAS_BROKER=broker_url) as worker:
            job = shop.start_job(name, "task", retryPolicy={"maxAttempts": 1})
            eventually(lambda: shop.counts("task") == [1])
            relay.barrier = b"LLEN"  # with which kombu declares a queue
            shop.open_gates("task")
            assert shop.platform.wait_for_end(job)["status"] == "succeeded"
            worker.wait_for_line(f"_not_published id={job}")
    assert shop.counts("task") == [calls]


@pytest.mark.slow
def test_tasks_wait_for_the_end_of_a_broker_outage_without_using_an_attempt(shop):
    port = urlsplit(shop.platform.broker_url).port
    with Relay(reserve_port()) as relay, shop.celery_worker("-c 2"):
        shop.worker(**APP, CANVAS_BROKER=shop.platform.broker_url.replace(f":{port}", f":{relay.port}"))
        step = shop.start(shop.tasks["echo"].s(7, case="step"), max_attempts=1)
        jobs = [
            shop.start_job("echo", f"job{number}", retryPolicy={"maxAttempts": 1}) for number in range(20)
        ]
        wait_for_runs(shop, 21, "finished_at IS NULL AND error LIKE 'the broker did not take%'")
        shop.platform.wait(
            lambda: "Waiting, because the broker" in shop.platform.client.get(f"/runs/{jobs[0]}/why").text
        )
        relay.lead_to(port)
        assert {shop.platform.wait_for_end(job)["status"] for job in jobs} == {"succeeded"}
        assert step.result(PATIENCE) == 7
    assert shop.counts("step", *(f"job{number}" for number in range(20))) == [1] * 21


def test_task_that_returns_after_sending_its_retry_ends_with_that_retry(shop):
    shop.worker(**APP)
    with shop.celery_worker("-c 2"):
        step = shop.start(shop.tasks["quiet_retry"].s(case="step") | shop.tasks["echo"].s(case="next"))
        job = shop.start_job("quiet_retry", "job")
        assert (step.result(PATIENCE), shop.platform.wait_for_end(job)["status"]) == (1, "succeeded")
    assert shop.counts("step", "next", "job") == [2, 1, 2]


def test_singleton_is_skipped_while_it_is_queued_and_frees_its_lock_when_it_is_discarded(shop):
    shop.worker(**APP)
    queued = shop.start_job("singleton", "queued")
    wait_for_runs(shop, 1, "suspension = 'callback'")
    skipped = shop.platform.wait_for_end(shop.start_job("singleton", "skipped"))
    assert "its class has skipped it in apply_async, because of the task" in skipped["error"]
    shop.platform.client.post(f"/runs/{queued}/cancel").raise_for_status()
    with shop.celery_worker("-c 1"):
        eventually(lambda: not shop.app.store.exists("singleton"))
        assert shop.platform.wait_for_end(shop.start_job("singleton", "next"))["status"] == "succeeded"
    assert shop.counts("queued", "skipped", "next", "singleton-failures") == [0, 0, 1, 0]


def test_singleton_that_is_skipped_for_its_own_earlier_attempt_fails_immediately(shop):
    shop.worker(**APP)
    job = shop.start_job("singleton", "queued", retryPolicy=NO_BACKOFF)
    pass_time(shop, 1, 2)
    run = shop.platform.wait_for_end(job)
    assert (run["attempt"], "its class has skipped it" in run["error"]) == (2, True)


def test_retry_that_does_not_count_is_executed(shop):
    shop.worker(**APP)
    with shop.celery_worker("-c 2"):
        step = shop.start(shop.tasks["throttled"].s(case="step"), max_attempts=1)
        job = shop.start_job("throttled", "job")
        assert (step.result(PATIENCE), shop.platform.wait_for_end(job)["status"]) == (None, "succeeded")
    assert shop.counts("step", "job") == [3, 3]


@pytest.mark.slow
@ONLY_RABBITMQ
@pytest.mark.skipif(celery.VERSION < (5, 7), reason="the second copy waits for the busy process")
def test_death_of_a_task_is_reported_after_its_second_copy_was_discarded(shop):
    port = urlsplit(shop.platform.broker_url).port
    shop.worker(**APP)
    with Relay(port) as relay:
        broker_url = shop.platform.broker_url.replace(f":{port}", f":{relay.port}")
        with shop.celery_worker("-c 2", CANVAS_BROKER=broker_url) as worker:
            run = shop.start(shop.tasks["gated_late_ack"].s(case="copies"), max_attempts=1)
            eventually(lambda: shop.counts("copies") == [1])
            relay.cut()
            worker.wait_for_line("task_discarded")
            for process in psutil.Process(worker.pid).children():
                process.kill()
            with pytest.raises(WorkflowFailedError, match="WorkerLostError"):
                run.result(PATIENCE)


@pytest.mark.slow
def test_outage_of_the_api_ends_no_lease(shop, gateway):
    with shop.celery_worker("-c 2"):
        step = shop.start(gated_chain(shop, "step"), max_attempts=1)
        job = shop.start_job("gated", "job", timeout="1h", retryPolicy={"maxAttempts": 1})
        wait_for_runs(shop, 2, "begun_attempt = 1")
        gateway.freeze()
        assert gateway.swallowed.wait(PATIENCE)
        pass_time(shop, 2, hours=1)
        wait_for_runs(shop, 2, "error LIKE '%takes no reports%'")
        shop.platform.client.patch(
            "/jobs/name:job", json={"task": {"celery": {"name": "decline"}}}
        ).raise_for_status()
        shop.platform.client.post("/jobs/name:job/pause", json={}).raise_for_status()
        gateway.heal()
        wait_for_runs(shop, 2, "suspension = 'callback'")
        shop.open_gates("step", "job")
        assert (step.result(PATIENCE), shop.platform.wait_for_end(job)["status"]) == ("done", "succeeded")
    assert shop.counts("step", "after-step", "job") == [1, 1, 1]


@pytest.mark.slow
def test_result_backend_replaces_the_reports_of_a_killed_worker(shop, gateway):
    cases, gated = ("chain", "chord", "stopped", "job"), shop.tasks["gated"]
    with shop.celery_worker("-c 4") as worker:
        chain = shop.start(gated_chain(shop, "chain"), max_attempts=1)
        whole = shop.start(chord([gated.s(case="chord")], shop.tasks["echo"].s(case="body"), app=shop.app))
        stopped = shop.start(gated.s(case="stopped", stops=True) | shop.tasks["echo"].s(case="after-stopped"))
        job = shop.start_job("gated", "job", timeout="1h")
        wait_for_runs(shop, 4, "begun_attempt = 1")
        eventually(lambda: shop.counts(*cases) == [1] * 4)
        gateway.freeze()
        shop.open_gates(*cases)
        worker.wait_for_line(r"Task gated\S+ succeeded", skip=3)
    with shop.celery_worker():
        gateway.heal()
        pass_time(shop, 4, hours=1)
        assert (chain.result(PATIENCE), whole.result(PATIENCE)) == ("done", ["done"])
        assert shop.platform.wait_for_end(job)["status"] == "succeeded"
        with pytest.raises(WorkflowFailedError, match="its changes to the canvas were lost"):
            stopped.result(PATIENCE)
    assert shop.counts(*cases, "after-chain", "body", "after-stopped") == [1, 1, 1, 1, 1, 1, 0]


@pytest.mark.slow
def test_worker_without_the_hook_executes_each_task_once(shop):
    shop.worker(**APP)
    echo = shop.tasks["echo"]
    with shop.celery_worker(CANVAS_NO_HOOK="1") as worker:
        stored = shop.start(echo.s(1, case="stored") | echo.s(case="stored"), timeout="1s")
        unstored = shop.start(echo.s(1, case="unstored").set(ignore_result=True), timeout="1s")
        jobs = [shop.start_job(name, name, timeout="1h") for name in ("echo", "decline")]
        worker.wait_for_line(r"Task (echo|decline)\[run_\S+ (succeeded|raised)", skip=1)
        wait_for_runs(shop, 2, "own IS NULL AND suspension = 'callback'")
        shop.platform.database.execute(
            "UPDATE runs SET lease_expires_at = now() WHERE suspension = 'callback'"
        )
        for run in (stored, unstored):
            with pytest.raises(WorkflowFailedError, match=r"check that all Celery workers call track\(app\)"):
                run.result(PATIENCE)
        succeeded, failed = map(shop.platform.wait_for_end, jobs)
    assert (succeeded["status"], failed["status"], "DeclinedError" in failed["error"]) == (
        "succeeded",
        "failed",
        True,
    )
    assert shop.counts("stored", "unstored", "echo", "decline") == [2, 1, 1, 1]


@pytest.mark.slow
@pytest.mark.ci_cases("rabbitmq-new")
@pytest.mark.parametrize("hook", ["new", "0.5.0"])
def test_lost_message_is_sent_again_although_its_queue_never_empties(shop, hook):
    shop.worker(**APP)
    run = shop.start(shop.tasks["echo"].s(7, case="lost"), retry_policy=NO_BACKOFF)
    with shop.app.connection_for_write() as connection:
        eventually(lambda: topology.depth(connection, "default"))
        connection.default_channel.queue_purge("default")
    for _ in range(5):
        shop.tasks["circle"].delay()
    with shop.celery_worker("-c 1 --prefetch-multiplier 1", **({} if hook == "new" else release_0_5())):
        pass_time(shop, 1, hours=1)
        assert (run.result(PATIENCE), shop.counts("lost")) == (7, [1])
    assert "the task is lost" in shop.first_step(run)["attempts"][0]["error"]


@pytest.mark.gate
@pytest.mark.long
def test_steps_wait_for_a_worker_with_the_broker_of_their_app(shop):
    with EmbeddedBroker() as broker, shop.celery_worker(CANVAS_BROKER=broker.url):
        shop.worker(TOCSIN_WORKFLOWS="workflows.celery_steps", CANVAS_BROKER=broker.url)
        run = shop.client.start_workflow("workflows.celery_steps.two_steps", "elsewhere")
        wait_for_runs(shop, 1, "error LIKE '%uses another broker%TOCSIN_CELERY_APP'")
        shop.worker(**APP, TOCSIN_WORKFLOWS="workflows.celery_steps", CANVAS_BROKER=broker.url)
        shop.open_gates("elsewhere")
        assert run.result(PATIENCE) == "done"
    with shop.app.connection_for_write() as connection:
        assert not topology.depth(connection, "default")


@pytest.mark.gate
@pytest.mark.long
def test_hooks_of_two_packages_work_together(shop, tmp_path):
    env = {"PYTHONPATH": f"{install_track(tmp_path / 'track')}:{APPS}", "CANVAS_TWO_PACKAGES": "1"}
    shop.worker(**APP, **env)
    with shop.celery_worker(**env) as worker:
        shop.open_gates("twice")
        job = shop.platform.create("twice", "", task=durable(gated_chain(shop, "twice")).task)
        assert shop.client.workflow(shop.platform.trigger(job)).result(PATIENCE) == "done"
    assert (shop.counts("twice", "after-twice"), "report_refused" in worker.text()) == ([1, 1], False)


def release_0_5():
    return {"PYTHONPATH": f"{previous.unpack('7b7bb463')['PYTHONPATH']}:{APPS}"}


def publish_singly(platform):
    """Send a message for each queued run, as nodes of 0.5.0 do: its workers read only the first run of a bundle."""
    conn = platform.database
    with Connection(platform.broker_url) as broker:
        for partition in partitions.behind(conn, list(range(PARTITIONS)), with_confirmed=True):
            for run in partitions.unpublished(conn, partition, with_confirmed=True).runs:
                broker.Producer().publish(
                    encoding.body(run),
                    routing_key=encoding.queue_of(run),
                    headers=encoding.headers(run),
                    serializer="json",
                )


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("hook", ["new", "0.5.0"])
def test_live_canvases_of_release_0_5_end_after_the_upgrade(shop, hook):
    # The hook of 0.5.0 does not report the messages that a monitored worker of 0.5.0 has sent.
    env = {**APP, "TOCSIN_WORKFLOWS": "workflows.celery_steps"}
    old = shop.worker(**env, **release_0_5(), CANVAS_NO_MONITORS="1")
    echo, gated = shop.tasks["echo"].s(1, case="members"), shop.tasks["gated"].s(case="live")
    canvas = chord(
        [gated, *(echo.clone() for _ in range(100))], shop.tasks["echo"].s(case="body"), app=shop.app
    )
    with shop.celery_worker(**({} if hook == "new" else release_0_5())):
        job = shop.client.workflow(
            shop.platform.trigger(shop.platform.create("live", "", task=durable(canvas).task))
        )
        workflow = shop.client.start_workflow("workflows.celery_steps.two_steps", "live")
        eventually(
            lambda: publish_singly(shop.platform) or shop.counts("live", "members") == [2, 100], interval=1
        )
        assert old.terminate() == 0
        shop.worker(**env)
        shop.open_gates("live")
        assert (job.result(PATIENCE), workflow.result(PATIENCE)) == (["done", *[1] * 100], "done")
    assert shop.counts("live", "members", "body") == [3, 100, 1]


@pytest.mark.gate
@pytest.mark.slow
def test_hook_reports_to_the_api_of_release_0_5(shop):
    old_api = shop.platform.api_with(**release_0_5())
    shop.worker(**APP, TOCSIN_API_PUBLIC_URL=str(old_api.base_url))
    with shop.celery_worker():
        shop.open_gates("old")
        assert shop.start(gated_chain(shop, "old")).result(PATIENCE) == "done"
    assert shop.counts("old", "after-old") == [1, 1]
