"""Events under load: all or none of a run's events are sent, the rate is bounded, and failures are contained."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

from celery import Celery

from tests.support.patience import PATIENCE
from tests.support.rabbitmq import RabbitNode
from tocsin.clock import to_micros
from tocsin.ids import RunKey, new_job_id
from tocsin.model.status import RunStatus
from tocsin.store.attempts.records import Claimed, Lease
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.task_events import WAITING, TaskEvents
from tocsin_tasks.messages.event_connection import pause_while_blocked

NOW = datetime(2026, 3, 1, tzinfo=UTC)


class Sink:
    """Dispatcher that records events instead of sending them."""

    def __init__(self, *, groups: set[str] | None = None, breaks: bool = False) -> None:
        self.enabled, self.groups, self.breaks = True, groups or set(), breaks
        self.sent: list[tuple[str, dict[str, Any]]] = []

    def send(self, kind: str, **fields: Any) -> None:
        if self.breaks:
            raise ConnectionError("gone")
        self.sent.append((kind, fields))


def _attempt(number: int) -> Attempt:
    key = RunKey(new_job_id("default", f"job-{number}", NOW), to_micros(NOW))
    lease = Lease(key=key, attempt=1, token=uuid4())
    claimed = Claimed(
        lease=lease, job_name=f"job-{number}", task={"http": {}}, retry_policy={}, timeout=1.0, blocks_others=False,
        cancel_requested=False, lateness=0.0,
    )  # fmt: skip
    return Attempt(claimed=claimed, deadline=1.0, lease_end=1.0)


def test_above_the_rate_runs_are_left_out_whole() -> None:
    events, sink = TaskEvents(rate=0.0, burst=3.0), Sink()
    attempts = [_attempt(number) for number in range(10)]
    for attempt in attempts:
        events.began(attempt)
    for attempt in attempts:
        events.ended(attempt, RunStatus.SUCCEEDED)
    events.send(sink)
    kinds = [kind for kind, _ in sink.sent]
    assert kinds == ["task-received", "task-started"] * 3 + ["task-succeeded"] * 3
    assert {fields["uuid"] for _, fields in sink.sent} == {str(a.key) for a in attempts[:3]}


def test_name_is_the_kind_and_kwargs_name_job_and_run() -> None:
    events, sink = TaskEvents(), Sink()
    attempt = _attempt(7)
    events.began(attempt)
    events.send(sink)
    fields = sink.sent[0][1]
    assert fields["name"] == "tocsin.run.http"
    assert "'job-7'" in fields["kwargs"]
    assert str(attempt.key) in fields["kwargs"]


def test_unsendable_events_are_dropped() -> None:
    events = TaskEvents()
    events.began(_attempt(1))
    events.send(None)
    events.began(_attempt(2))
    events.send(Sink(breaks=True))
    events.began(_attempt(3))
    switched_off = Sink(groups={"worker"})
    events.send(switched_off)
    later = Sink()
    events.send(later)
    assert switched_off.sent == later.sent == []


def test_no_more_wait_than_the_limit() -> None:
    events, sink = TaskEvents(burst=float(WAITING)), Sink()
    for number in range(WAITING):
        events.began(_attempt(number))
    events.send(sink)
    assert len(sink.sent) == WAITING


def test_no_event_is_sent_while_the_broker_has_an_alarm(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str
) -> None:
    with (
        Celery(broker=rabbitmq_vhost, set_as_current=False) as app,
        app.connection_for_write(heartbeat=10) as connection,
        app.events.Dispatcher(connection) as dispatcher,
    ):
        pause_while_blocked(dispatcher)
        with rabbitmq_node.memory_alarm():
            dispatcher.send("worker-heartbeat")  # RabbitMQ reports the alarm to connections that publish
            connection.drain_events(timeout=PATIENCE)
            assert not dispatcher.enabled
        connection.drain_events(timeout=PATIENCE)
        assert dispatcher.enabled
