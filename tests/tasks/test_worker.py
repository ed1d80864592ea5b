"""Real worker processes on real brokers, from the message to the row."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable

import pytest

from tests.support.patience import PATIENCE, eventually
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher

Start = Callable[..., Process]


@pytest.mark.slow
def test_run_is_executed_once_and_recorded(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    key = table.run(table.job(f"{receiver.url}/ok"))
    start_worker(broker_url)
    publish = publisher(broker_url)
    publish(key)
    publish(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    (request,) = receiver.requests()
    assert request.key == str(key)
    assert table.outputs(key) == [(1, b"ok", 2, False)]


@pytest.mark.slow
def test_failed_attempt_is_retried_through_its_trigger(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    policy = {"maxAttempts": 2, "initialSec": 30, "jitter": "none"}
    key = table.run(table.job(f"{receiver.url}/status/503", retryPolicy=policy))
    start_worker(redis_url)
    publish = publisher(redis_url)
    publish(key)
    assert table.wait(receiver, key, "scheduled", "failed") == "scheduled"
    assert table.attempts(key) == [(1, "http_status")]
    assert table.triggers(key) == [("run", 2, False)]
    for run, attempt in table.send_due([key]):
        publish(run, attempt)
    assert table.wait(receiver, key, "failed") == "failed"
    assert table.read(key, "attempt, reason, http_status") == (2, "http_status", 503)
    assert [r.headers["tocsin-attempt"] for r in receiver.requests(lambda r: bool(r.key))] == ["1", "2"]
    assert table.triggers(key) == []


@pytest.mark.slow
def test_unreadable_messages_are_rejected_without_affecting_others(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    worker = start_worker(broker_url)
    publish = publisher(broker_url)
    key = table.run(table.job(f"{receiver.url}/ok"))
    publish("run_nonsense")
    publish(key, "1")
    publish(key, True)
    publish(key, {"__type__": "datetime", "__value__": "x"})
    publish(key, 1, task="tocsin.run.unheard")
    publish(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    worker.wait_for_line("does not name a run", skip=3)
    worker.wait_for_line("unknown task 'tocsin.run.unheard'")
    assert len(receiver.requests()) == 1
    assert worker.terminate() == 0
    # Nothing has been put back: a second worker receives nothing but the next run.
    second, other = start_worker(broker_url), table.run(table.job(f"{receiver.url}/ok"))
    publish(other)
    table.wait(receiver, other, "succeeded")
    assert "rejected" not in second.text()


@pytest.mark.slow
@pytest.mark.parametrize("hint", [True, False])
def test_cancel_request_ends_the_attempt(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start, hint: bool
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    # With a hint, the heartbeat interval is too long for a heartbeat to deliver the cancellation.
    start_worker(redis_url, heartbeat_interval=300 if hint else 1)
    publisher(redis_url)(key)
    receiver.wait_for()
    table.conn.execute("UPDATE runs SET cancel_requested = true")
    if hint:
        table.conn.execute("SELECT pg_notify('tocsin_cancel', %s)", (str(key),))
    assert table.wait(receiver, key, "cancelled", "succeeded") == "cancelled"
    assert table.read(key, "reason, attempt") == ("cancelled", 1)


@pytest.mark.slow
def test_attempt_that_lost_its_lease_is_cut_and_its_result_discarded(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    # The lease is far from expiry, so the heartbeat must detect the change.
    worker = start_worker(redis_url, heartbeat_interval=1)
    publisher(redis_url)(key)
    receiver.wait_for()
    wait_running(table, 1)
    table.conn.execute("UPDATE runs SET lease_token = gen_random_uuid(), lease_owner = 'another'")
    # The slot is freed only once the attempt is aborted; the worker's row shows that after the next heartbeat.
    wait_running(table, 0)
    receiver.release()
    assert worker.terminate() == 0
    assert table.read(key, "status, lease_owner, finished_at") == ("running", "another", None)


def wait_running(table: Table, count: int) -> None:
    eventually(lambda: table.conn.execute("SELECT running FROM workers").fetchone() == (count,))


REAP = """
UPDATE runs SET status = 'queued', attempt = attempt + 1, fired_at = clock_timestamp(), lease_owner = NULL,
       lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL
WHERE status = 'running' RETURNING attempt
"""


@pytest.mark.slow
def test_killed_worker_s_run_is_ended_once_by_another(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    first = start_worker(broker_url)
    publish = publisher(broker_url)
    publish(key)
    receiver.wait_for()
    first.kill()
    assert table.read(key) == "running"
    assert table.conn.execute(REAP).fetchall() == [(2,)]
    start_worker(broker_url)
    publish(key, 2)
    receiver.wait_for(count=2)
    receiver.release()
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert table.read(key, "attempt") == 2
    assert [r.headers["tocsin-attempt"] for r in receiver.requests(lambda r: bool(r.key))] == ["1", "2"]


@pytest.mark.slow
def test_sigterm_lets_runs_finish_and_leaves_the_rest_to_others(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    """The first run holds the only slot; the second run's message returns to the broker during the drain."""
    first, second = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    worker = start_worker(broker_url, worker_slots=1, drain_timeout=600)
    publish = publisher(broker_url)
    publish(first)
    receiver.wait_for()
    publish(second)
    worker.send_signal(signal.SIGTERM)
    worker.wait_for_line("worker_draining runs=1")
    assert table.read(second, "status, lease_token") == ("queued", None)
    other = start_worker(broker_url)
    assert table.wait(receiver, second, "succeeded") == "succeeded"
    receiver.release()
    assert worker.wait() == 0
    assert table.read(first) == "succeeded"
    assert other.terminate() == 0
    assert table.conn.execute("SELECT count(*) FROM workers").fetchone() == (0,)


@pytest.mark.slow
def test_drain_costs_an_attempt_only_if_the_call_was_made(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    policies = [{"maxAttempts": 1}, {"initialSec": 600, "jitter": "none"}, {"maxAttempts": 1}]
    once, retried, unsent = (
        table.run(table.job(f"{receiver.url}/hold", retryPolicy=item)) for item in policies
    )
    worker = start_worker(redis_url, drain_timeout=0.2, http_per_host=2)
    publish = publisher(redis_url)
    publish(once)
    publish(retried)
    for key in (once, retried):
        receiver.wait_for(lambda request, key=key: request.key == str(key))
    publish(unsent)
    eventually(lambda: table.conn.execute("SELECT FROM overflow").rowcount)
    assert worker.terminate() == 0
    assert table.read(once, "status, reason") == ("failed", "lease_expired")
    assert table.triggers(retried, "attempt, fire_at <= now()") == [(2, True)]
    assert table.read(unsent, "status, attempt, started_at") == ("queued", 1, None)


@pytest.mark.slow
def test_second_signal_abandons_running_attempts(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold", retryPolicy={"maxAttempts": 2, "initialSec": 0}))
    worker = start_worker(redis_url, drain_timeout=600)
    publisher(redis_url)(key)
    receiver.wait_for()
    worker.send_signal(signal.SIGINT)
    worker.wait_for_line("worker_draining runs=1")
    worker.send_signal(signal.SIGINT)
    assert worker.wait(PATIENCE) == 0
    assert table.read(key, "status, reason, lease_token") == ("scheduled", "lease_expired", None)


def test_third_signal_ends_the_worker_immediately(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    worker = start_worker(redis_url, drain_timeout=600)
    publisher(redis_url)(key)
    receiver.wait_for()
    with table.conn.transaction():  # so that the abandoned attempt cannot be written
        table.conn.execute("LOCK TABLE runs IN ACCESS EXCLUSIVE MODE")
        worker.send_signal(signal.SIGTERM)
        worker.wait_for_line("worker_draining runs=1")
        worker.send_signal(signal.SIGTERM)
        worker.wait_for_line("runs_aborted runs=1")
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(PATIENCE) == 128 + signal.SIGTERM
        # The worker's statement still waits for the lock, and the database would execute it even without its client.
        table.conn.execute(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity"
            " WHERE datname = current_database() AND wait_event_type = 'Lock'"
        )
    assert table.read(key) == "running"


@pytest.mark.slow
def test_worker_consumes_the_configured_tiers(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    batch, critical = (
        table.run(table.job(f"{receiver.url}/ok", tier=tier)) for tier in ("batch", "critical")
    )
    worker = start_worker(broker_url, "--tier", "critical")
    worker.wait_for_line(r"tiers=critical pools=default$")
    publish = publisher(broker_url)
    publish(batch, queue="tocsin.batch")
    publish(critical, queue="tocsin.critical")
    table.wait(receiver, critical, "succeeded")
    assert table.read(batch) == "queued"
    start_worker(broker_url, "--tier", "batch", "--tier", "default")
    table.wait(receiver, batch, "succeeded")


@pytest.mark.slow
def test_worker_runs_under_celery_s_own_command(
    broker_url: str, database_url: str, table: Table, receiver: Receiver
) -> None:
    key = table.run(table.job(f"{receiver.url}/ok"))
    command = [sys.executable, "-m", "celery", "-A", "tocsin_tasks", "worker", "-l", "INFO"]
    env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_BROKER_URL": broker_url}
    with Process(command, env=env, name="celery") as worker:
        worker.wait_for_line("ready")
        publisher(broker_url)(key)
        assert table.wait(receiver, key, "succeeded") == "succeeded"
        assert worker.terminate() == 0


@pytest.mark.slow
def test_queues_are_quorum_queues_and_nothing_else_is_declared(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, start_worker: Start
) -> None:
    start_worker(rabbitmq_vhost)
    vhost = rabbitmq_vhost.rpartition("/")[2]
    listed = rabbitmq_node.ctl("list_queues", "-p", vhost, "name", "type", "--no-table-headers", "--quiet")
    tocsin = sorted(line.split() for line in listed.splitlines() if line.startswith("tocsin."))
    names = ("batch", "batch._quiet", "critical", "critical._quiet", "dead", "default", "default._quiet")
    assert tocsin == [[f"tocsin.{name}", "quorum"] for name in names]
    assert "delayed" not in listed


@pytest.mark.slow
def test_limit_per_host_holds_for_the_messages_of_the_previous_release(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    job, publish = table.job(f"{receiver.url}/hold", concurrency="allow"), publisher(broker_url)
    for _ in range(5):
        publish(table.run(job))
    start_worker(broker_url, http_per_host=2)
    states = "SELECT count(*) FILTER (WHERE status = 'running'), (SELECT count(*) FROM overflow) FROM runs"
    eventually(lambda: sum(table.conn.execute(states).fetchone()) == 5)
    assert table.conn.execute(states).fetchone() == (2, 3)
