"""Tasks that are due together share a probe and a wait for the broker, but not their failures."""

from __future__ import annotations

from functools import partialmethod
from threading import Event
from uuid import uuid4

import pytest
import redis
from amqp import Channel
from celery import Celery, Task
from kombu import Connection, Exchange, Queue

from tests.beatshard.celery_beat.sending import due_run, received, results_of, runner_of
from tests.support.patience import PATIENCE
from tocsin.config import topology
from tocsin.store.attempts.records import Ending
from tocsin_tasks.celery_tasks import batches
from tocsin_tasks.celery_tasks.producers import PipelinedProducer

pytestmark = pytest.mark.integration


@pytest.fixture(params=["redis_url", "rabbitmq_vhost"])
def app(request, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_SECONDS", PATIENCE)
    with Celery("team", broker=request.getfixturevalue(request.param), set_as_current=False) as app:
        entry = {"task": "team.tick", "schedule": 1}
        app.conf.update(task_default_queue=uuid4().hex, beat_schedule={"tick": entry, "bad": dict(entry)})
        yield app


def test_tasks_share_one_probe_and_keep_their_order(app, monkeypatch):
    probes, probe = [], PipelinedProducer.probe
    monkeypatch.setattr(PipelinedProducer, "probe", lambda producer: probes.append(probe(producer)))
    runs = [due_run("tick") for _ in range(300)]
    assert {result.ending for result in results_of(runner_of(app), runs)} == {Ending.SUCCEEDED}
    assert [headers["id"] for headers in received(app)] == [str(run.lease.key) for run in runs]
    assert len(probes) == 1


@pytest.mark.parametrize("fault", ["full queue", "wrong route"])
def test_task_that_the_broker_refuses_neither_fails_nor_repeats_others(app, fault):
    name, options = uuid4().hex, {}
    if app.conf.broker_url.startswith("redis"):
        redis.Redis.from_url(app.conf.broker_url).set(name, "not a list")
        options = {"declare": []} if fault == "full queue" else {}
    elif fault == "full queue":
        app.amqp.queues.add(name, queue_arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    else:
        app.amqp.queues.add(Queue(name, Exchange("missing", "topic"), "key", no_declare=True))
        options = {"declare": []}
    app.conf.beat_schedule["bad"]["options"] = {"queue": name, **options}
    runs = [due_run(entry) for entry in ("tick", "tick", "bad") * 3 + ("tick",)]
    endings = [result.ending for result in results_of(runner_of(app), runs)]
    assert endings == [Ending.RETRY if run.job_name == "beat.bad" else Ending.SUCCEEDED for run in runs]
    assert [headers["id"] for headers in received(app)] == [
        str(run.lease.key) for run in runs if run.job_name == "beat.tick"
    ]


def test_earlier_tasks_succeed_while_the_app_blocks(app):
    first_three_ended = Event()

    class Blocking(Task):
        def apply_async(self, *args, **options):
            assert first_three_ended.wait(PATIENCE)
            return super().apply_async(*args, **options)

    @app.task(name="team.blocking", base=Blocking, shared=False)
    def blocking(): ...

    app.conf.beat_schedule["bad"]["task"] = "team.blocking"
    runs = [due_run(entry) for entry in ("tick", "tick", "tick", "bad")]
    results = results_of(runner_of(app), runs, on_end=lambda run: run is runs[2] and first_three_ended.set())
    assert ([result.ending for result in results], len(received(app))) == ([Ending.SUCCEEDED] * 4, 4)


@pytest.mark.parametrize("app", ["rabbitmq_vhost"], indirect=True)
@pytest.mark.parametrize(
    "options",
    [
        {"headers": {"tenant": uuid4()}},
        {"headers": {"CC": "not a list"}},
        {"user_id": "another user"},
        {"headers": {"note": "x" * 200_000}},
    ],
)
def test_message_that_can_never_pass_is_not_retried(app, options):
    app.conf.beat_schedule["bad"]["options"] = options
    runs = [due_run(entry) for entry in ("tick", "tick", "bad", "tick")]
    endings = [result.ending for result in results_of(runner_of(app), runs)]
    assert endings == [Ending.SUCCEEDED, Ending.SUCCEEDED, Ending.FAILED, Ending.SUCCEEDED]
    assert len(received(app)) == 3


def test_probe_publishes_nothing(rabbitmq_vhost, monkeypatch):
    with Connection(rabbitmq_vhost) as connection:
        channel, returned = topology.probe_channel(connection), []
        monkeypatch.setattr(
            type(channel), "basic_publish", partialmethod(Channel.basic_publish, mandatory=True)
        )
        channel.events["basic_return"].add(lambda *message: returned.append(message))
        topology.check_no_alarm(channel)
        channel.tx_commit()
    assert returned == []
