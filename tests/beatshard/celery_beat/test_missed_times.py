"""Tasks that a broker did not accept: none is duplicated, and missed times follow the job's catch-up policy."""

from __future__ import annotations

import asyncio
import heapq
import random
from datetime import timedelta
from threading import Event
from typing import Any
from uuid import uuid4

import pytest
from celery import Celery
from kombu import Connection
from msgspec.structs import replace

from beatshard.celery_beat.entries import SENDING
from tests.beatshard.celery_beat.sending import NOW, claimed, result_of, runner_of
from tests.support.patience import PATIENCE
from tests.support.rabbitmq import RabbitNode
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.policy import backoff
from tocsin.model.status import Reason
from tocsin.model.tasks.celery_task import MISSED_IN_OUTAGE
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.celery_tasks.runner import CeleryRunner, MissedTimes
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Failed


def sent(missed: MissedTimes, ages: range) -> list[int]:
    """Return the ages of the times that are sent."""
    return [age for age in ages if not missed.has(claimed(age), NOW)]


def retry(age: float, number: int, **rule: Any) -> Claimed:
    run = claimed(age, **rule)
    return replace(run, lease=replace(run.lease, attempt=number), retry_policy=SENDING["retryPolicy"])


def sent_after_outages(*outages: range, interval: int, seed: int, beats: int = 1) -> list[int]:
    """Retry an entry's times with real backoffs; return the seconds before the last outage's end that are sent."""
    draws = random.Random(seed)
    began, end = clock.now().replace(microsecond=0), outages[-1].stop
    memories = [MissedTimes() for _ in range(beats)]
    schedule = {"everySec": interval, "anchor": began.isoformat()}
    attempts = [(second + 0.01, second, 1) for second in range(0, end + 120, interval)]
    sent_seconds = []
    while attempts:
        elapsed, second, number = heapq.heappop(attempts)
        now = began + timedelta(seconds=elapsed)
        run = retry((NOW - began).total_seconds() - second, number, schedule=schedule)
        missed = draws.choice(memories)
        if missed.has(run, now):
            assert second < end
        elif any(int(elapsed) in outage for outage in outages):
            missed.note_failed(run, now)
            delay = backoff(run.policy, number, draws.random()).total_seconds()
            heapq.heappush(attempts, (elapsed + delay, second, number + 1))
        else:
            missed.note_sent(run, now)
            sent_seconds.append(second)
    return sorted(second for second in sent_seconds if second < end)


@pytest.mark.parametrize("beats", [1, 3])
@pytest.mark.parametrize(("seconds", "interval"), [(20, 1), (59, 1), (45, 30)])
def test_backoff_does_not_prolong_an_outage(seconds: int, interval: int, beats: int) -> None:
    for seed in range(10):
        times = sent_after_outages(range(seconds), interval=interval, seed=seed, beats=beats)
        assert times == [*range(0, seconds, interval)], seed


@pytest.mark.parametrize("interval", [1, 10])
def test_retry_does_not_join_two_short_outages(interval: int) -> None:
    for seed in range(10):
        times = sent_after_outages(range(40), range(50, 95), interval=interval, seed=seed)
        assert times == [*range(0, 95, interval)], seed


@pytest.mark.parametrize(("seconds", "interval"), [(100, 1), (290, 10), (3590, 60)])
def test_retries_send_only_the_last_time_of_a_long_outage(seconds: int, interval: int) -> None:
    for seed in range(5):
        times = sent_after_outages(range(seconds), interval=interval, seed=seed)
        assert times == [range(0, seconds, interval)[-1]], seed


def test_new_beat_drops_only_the_retries_that_their_backoff_does_not_explain() -> None:
    age_of_import = (clock.now() - NOW).total_seconds()
    assert not MissedTimes().has(retry(100 - age_of_import, 8), clock.now())
    assert MissedTimes().has(retry(130 - age_of_import, 8), clock.now())


def test_outage_that_another_beat_has_seen_end_is_not_continued() -> None:
    missed = MissedTimes()
    missed.note_failed(claimed(3600), NOW - timedelta(seconds=3600))
    missed.note_failed(claimed(5), NOW)
    assert sent(missed, range(6)) == [*range(6)]


def test_after_a_long_outage_one_of_the_missed_times_is_sent() -> None:
    assert sent(MissedTimes(), range(75, -1, -1)) == [0]


def test_after_a_short_outage_each_missed_time_is_sent() -> None:
    assert sent(MissedTimes(), range(59, -1, -1)) == [*range(59, -1, -1)]


def test_outage_begins_with_the_first_time_that_was_not_sent() -> None:
    missed = MissedTimes()
    for age in (70, 75, 72):
        missed.note_failed(claimed(age), NOW)
    assert sent(missed, range(30)) == [0]


def test_broker_that_took_a_task_ends_the_outage() -> None:
    missed = MissedTimes()
    missed.note_failed(claimed(75), NOW)
    missed.note_sent(claimed(40), NOW)
    assert sent(missed, range(30)) == [*range(30)]


@pytest.mark.parametrize(("mode", "ages"), [("all", [90, 70, 0]), ("none", [0])])
def test_mode_of_the_job_decides(mode: str, ages: list[int]) -> None:
    missed = MissedTimes()
    rule = {"catchUp": {"mode": mode, "windowSec": 60}}
    assert [age for age in (90, 70, 0) if not missed.has(claimed(age, **rule), NOW)] == ages


def test_manual_run_is_always_sent() -> None:
    old = claimed(90)
    assert not MissedTimes().has(
        Claimed(**{name: getattr(old, name) for name in old.__slots__} | {"is_scheduled": False}), NOW
    )


def test_task_that_times_out_behind_a_blocked_one_counts_for_the_outage(redis_url: str) -> None:
    app = Celery("team", broker=redis_url, set_as_current=False)
    app.conf.update(
        task_default_queue=uuid4().hex, beat_schedule={"tick": {"task": "team.tick", "schedule": 1}}
    )
    runner, unblocked = runner_of(app), Event()
    runner._submit(unblocked.wait)
    age_of_import = int((clock.now() - NOW).total_seconds())
    deadline = clock.monotonic()
    attempt = Attempt(claimed=claimed(70 - age_of_import), deadline=deadline, lease_end=deadline)
    outcome = asyncio.run(runner.run(attempt))
    unblocked.set()
    assert outcome.failure.reason is Reason.TIMEOUT
    assert result_of(runner, claimed(10 - age_of_import)).error == MISSED_IN_OUTAGE


def test_memory_alarm_multiplies_no_task(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, database_url: str
) -> None:
    runner = CeleryRunner(Settings(broker_url=rabbitmq_vhost, database_url=database_url))

    def attempt(age: float) -> Reason | None:
        run = claimed(age, {"name": "team.tick", "queue": "team"})
        run = replace(run, job=run.job | {"labels": {}})
        deadline = clock.monotonic() + PATIENCE
        outcome = asyncio.run(runner.run(Attempt(claimed=run, deadline=deadline, lease_end=deadline)))
        return outcome.failure.reason if isinstance(outcome, Failed) else None

    with Connection(rabbitmq_vhost) as connection:
        # A queue of the team's that a plain app would declare with other arguments.
        quorum = {"x-queue-type": "quorum"}
        connection.default_channel.queue_declare("team", durable=True, auto_delete=False, arguments=quorum)
        assert attempt(3) is None
        with rabbitmq_node.memory_alarm():
            assert [attempt(2) for _ in range(4)] == [Reason.CONNECTION] * 4
        assert [attempt(age) for age in (2, 1)] == [None, None]
        messages = iter(lambda: connection.default_channel.basic_get("team", no_ack=True), None)
        expected = [str(claimed(age).lease.key) for age in (3, 2, 1)]
        assert [message.headers["id"] for message in messages] == expected
