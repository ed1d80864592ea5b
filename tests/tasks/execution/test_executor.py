"""Claim, execute and finish, without services: what a worker acks, executes, stores, gives back and discards."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from datetime import timedelta
from functools import wraps
from typing import Any

import pytest

from tests.tasks.execution.in_memory_worker import Run, Scene
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import Reason, RunStatus, Suspension
from tocsin.store.attempts.records import Ending
from tocsin.store.workflows.workflow_tasks import WorkflowTask
from tocsin_tasks.execution import finisher
from tocsin_tasks.execution.admission import CONGESTED_ATTEMPTS
from tocsin_tasks.execution.attempts import LENT_PER_SLOT, Attempt, Stop
from tocsin_tasks.execution.claimer import BACKLOG, STARTS_PER_ITERATION
from tocsin_tasks.execution.outcome import (
    AwaitCallback,
    Outcome,
    Resume,
    Succeeded,
    WorkflowDecided,
    failed,
)


def on_a_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    @wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        asyncio.run(test(*args, **kwargs))

    return run


@on_a_loop
async def test_message_is_acked_when_its_run_is_claimed_and_the_result_is_stored() -> None:
    scene, go = Scene(), asyncio.Event()

    async def waits(_: Attempt) -> Outcome:
        await go.wait()
        return Succeeded(http_status=201)

    scene.runner.script = waits
    async with scene.working():
        (run,) = scene.queue()
        assert scene.answers == {}
        await scene.until(lambda: scene.runner.running)
        assert scene.answers == {1: "ack"}
        assert (run.status, run.results) == (RunStatus.RUNNING, [])
        go.set()
        await scene.ended(run)
    assert (run.status, run.last.http_status) == (RunStatus.SUCCEEDED, 201)
    assert scene.group.attempts.admission.free == 10


@on_a_loop
async def test_run_is_executed_once_however_many_messages_it_has() -> None:
    scene = Scene()
    async with scene.working():
        (run,) = scene.queue()
        scene.deliver(run)
        (taken,) = scene.queue(status=RunStatus.RUNNING)  # by another worker
        (later,) = scene.queue(attempt=2)
        scene.deliver(Run(key=later.key, attempt=1))  # of an attempt that has ended
        await scene.ended(run, later)
        await scene.until(lambda: len(scene.answers) == 5)
    assert set(scene.answers.values()) == {"ack"}
    assert [len(each.results) for each in (run, taken, later)] == [1, 0, 1]
    counters = scene.observer.counters
    assert (counters.claimed, counters.not_claimed, counters.succeeded) == (2, 3, 2)


@on_a_loop
async def test_no_more_attempts_run_than_there_are_slots() -> None:
    scene = Scene(slots=3)

    async def takes_turns(_: Attempt) -> Outcome:
        for _ in range(5):
            await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
        return Succeeded()

    scene.runner.script = takes_turns
    async with scene.working():
        await scene.ended(*scene.queue(20))
    assert scene.runner.most == 3


@on_a_loop
async def test_claim_whose_response_was_lost_is_repeated_before_waiting_runs_are_admitted() -> None:
    scene = Scene(slots=1)
    store, lost = scene.path.claimer._store, []
    claim = store.claim

    async def lose_first_response(*args: Any, **options: Any) -> Any:
        claimed = await claim(*args, **options)
        if not lost:
            lost.append(claimed)
            raise ShardUnavailableError("the connection was closed")
        return claimed

    store.claim = lose_first_response
    async with scene.working():
        first, second = scene.queue(2)
        await scene.until(lambda: first.results or second.results)
        assert (first.status, second.results) == (RunStatus.SUCCEEDED, [])


@on_a_loop
async def test_limited_number_of_workflow_tasks_wait_to_be_stored_without_slots() -> None:
    scene = Scene(slots=2)
    scene.runner.script = lambda _: WorkflowDecided(workflow_task=WorkflowTask(history=0, events=()))
    attempts, limit = scene.group.attempts, 2 + 2 * LENT_PER_SLOT
    runs = scene.queue(limit + 5)
    claiming = asyncio.create_task(scene.path.claimer.claim_forever())
    await scene.until(lambda: sum(attempt.result is not None for attempt in attempts.all()) >= limit)
    assert (len(attempts), attempts.admission.free) == (limit, 0)
    finishing = asyncio.create_task(scene.path.finisher.finish_forever())
    await scene.ended(*runs)
    assert attempts.admission.free == 2
    claiming.cancel()
    finishing.cancel()


@on_a_loop
async def test_calls_continue_while_results_wait_and_one_statement_catches_up() -> None:
    scene, stored_counts = Scene(slots=10, claim_batch=4), []
    runs = scene.queue(4 * finisher.MAX_BATCHES, next_run_in=1.0)
    claiming = asyncio.create_task(scene.path.claimer.claim_forever())
    attempts = scene.group.attempts
    await scene.until(lambda: sum(attempt.result is not None for attempt in attempts.all()) == len(runs))
    assert attempts.admission.free == 10 - 4

    # The database asks about each result before it stores any of the statement.
    scene.database.refuses = lambda _: stored_counts.append(sum(bool(run.results) for run in runs))
    finishing = asyncio.create_task(scene.path.finisher.finish_forever())
    await scene.ended(*runs)
    assert (stored_counts, attempts.admission.free) == ([0] * len(runs), 10)
    claiming.cancel()
    finishing.cancel()


@on_a_loop
async def test_next_batch_is_claimed_while_the_previous_one_starts() -> None:
    size = 10 * STARTS_PER_ITERATION
    scene, claimed_at_start = Scene(slots=4 * size, claim_batch=size), {}  # one target gets only a part

    def record(attempt: Attempt) -> Outcome:
        claimed_at_start[attempt.key] = scene.observer.counters.claimed
        return Succeeded()

    scene.runner.script = record
    async with scene.working():
        await scene.ended(*(runs := scene.queue(2 * size)))
    assert list(claimed_at_start) == [run.key for run in runs]
    assert (claimed_at_start[runs[0].key], claimed_at_start[runs[size - 1].key]) == (size, 2 * size)


@pytest.mark.parametrize(
    ("stop", "endings"),
    [(Stop.CANCELLED, [Ending.CANCELLED]), (Stop.DRAIN, [Ending.RESUME]), (Stop.LOST, [])],
)
@on_a_loop
async def test_attempt_that_is_stopped_before_its_start_is_not_executed(
    stop: Stop, endings: list[Ending]
) -> None:
    async with Scene(slots=500).working() as scene:
        *others, last = scene.queue(200)
        await scene.until(lambda: scene.group.attempts.get(last.key))
        assert scene.path.claimer.has_backlog()
        attempt = scene.group.attempts.get(last.key)
        attempt.stop(stop)
        await scene.ended(*others)
    assert (attempt.called_at, [result.ending for result in last.results]) == (None, endings)
    if stop is Stop.DRAIN:
        assert last.last.suspension is Suspension.DEPLOYMENT


async def _end_one_during_a_backlog(
    scene: Scene, outcome: Outcome, **fields
) -> tuple[Run, list[Run], asyncio.Event]:
    """End the first run of a worker with one slot; the others wait until the event is set."""
    go = asyncio.Event()
    first, *others = scene.queue(BACKLOG + 5, **fields)

    async def waits(attempt: Attempt) -> Outcome:
        if attempt.key == first.key:
            return outcome
        await go.wait()
        return Succeeded()

    scene.runner.script = waits
    await scene.until(lambda: others[0].status is RunStatus.RUNNING)
    return first, others, go


@pytest.mark.slow
@on_a_loop
async def test_success_yields_to_starts_until_the_backlog_ends(monkeypatch) -> None:
    monkeypatch.setattr(finisher, "DEFER_SECONDS", 3600)
    async with Scene(slots=1).working() as scene:
        first, others, go = await _end_one_during_a_backlog(scene, Succeeded())
        assert first.results == []
        go.set()
        await scene.ended(first, *others)
    assert {run.status for run in (first, *others)} == {RunStatus.SUCCEEDED}
    assert scene.group.attempts.admission.free == 1


@pytest.mark.slow
@on_a_loop
async def test_success_yields_to_the_last_calls_of_a_backlog(monkeypatch) -> None:
    monkeypatch.setattr(finisher, "DEFER_SECONDS", 0.1)
    monkeypatch.setattr(finisher, "TAIL_SECONDS", 3600)
    async with Scene(slots=1).working() as scene:
        first, others, go = await _end_one_during_a_backlog(scene, Succeeded())
        go.set()
        await scene.ended(first, *others)
        (last,) = scene.queue(1)
        await scene.ended(last)
    assert last.last.deferred_ms is not None


@pytest.mark.slow
@on_a_loop
async def test_success_is_stored_although_the_backlog_continues(monkeypatch) -> None:
    monkeypatch.setattr(finisher, "DEFER_SECONDS", 0.1)
    async with Scene(slots=1).working() as scene:
        first, others, go = await _end_one_during_a_backlog(scene, Succeeded())
        await scene.until(lambda: first.results)
        assert scene.path.claimer.has_backlog()
        go.set()
        await scene.ended(*others)


@pytest.mark.slow
@pytest.mark.parametrize(("next_run_in", "is_deferred"), [(60.0, False), (86_400.0, True)])
@on_a_loop
async def test_success_yields_only_if_no_run_would_be_skipped(monkeypatch, next_run_in, is_deferred) -> None:
    monkeypatch.setattr(finisher, "DEFER_SECONDS", 3600)
    async with Scene(slots=1).working() as scene:
        first, others, go = await _end_one_during_a_backlog(scene, Succeeded(), next_run_in=next_run_in)
        assert (first.results == []) is is_deferred
        go.set()
        await scene.ended(first, *others)
    assert (first.last.deferred_ms is not None) is is_deferred


@on_a_loop
async def test_congested_worker_leaves_further_runs_queued_until_the_congestion_ends() -> None:
    async with Scene(slots=2000).working() as scene:
        admission, go = scene.group.attempts.admission, asyncio.Event()

        async def waits_for_a_connection(_: Attempt) -> Outcome:
            await go.wait()
            return Succeeded()

        scene.runner.script = waits_for_a_connection
        admission.set_congested("", True)
        runs = scene.queue(2 * CONGESTED_ATTEMPTS)
        await scene.until(lambda: scene.path.claimer._lines.size == 0 and scene.path.claimer._lines)
        assert sum(run.status is RunStatus.RUNNING for run in runs) < len(runs)
        admission.set_congested("", False)
        await scene.until(lambda: all(run.status is RunStatus.RUNNING for run in runs))
        go.set()
        await scene.ended(*runs)


@pytest.mark.slow
@on_a_loop
async def test_failure_does_not_yield_to_starts() -> None:
    async with Scene(slots=1).working() as scene:
        first, others, go = await _end_one_during_a_backlog(scene, failed(Reason.BAD_TASK, "no URL"))
        assert first.status is RunStatus.FAILED
        go.set()
        await scene.ended(*others)


@pytest.mark.parametrize(
    ("outcome", "attempt", "ending", "reason"),
    [
        (failed(Reason.CONNECTION, "refused"), 1, Ending.RETRY, Reason.CONNECTION),
        (failed(Reason.CONNECTION, "refused"), 2, Ending.FAILED, Reason.CONNECTION),  # maxAttempts is 2
        (failed(Reason.BAD_TASK, "no URL"), 1, Ending.FAILED, Reason.BAD_TASK),
        (failed(Reason.TIMEOUT, "late"), 1, Ending.RETRY, Reason.TIMEOUT),
        (AwaitCallback(), 1, Ending.CALLBACK, None),
        (Resume(error="", delay=timedelta(seconds=1)), 1, Ending.RESUME, Reason.RESUMED),
        (Resume(error="", delay=timedelta(seconds=1), begun=False), 1, Ending.PASS_ON, Reason.RESUMED),
        (ZeroDivisionError("a bug"), 1, Ending.RETRY, Reason.INTERNAL),
    ],
)
@on_a_loop
async def test_retry_policy_decides_about_an_outcome(
    outcome: Outcome | Exception, attempt: int, ending: Ending, reason: Reason | None
) -> None:
    scene = Scene()

    def script(_: Attempt) -> Outcome:
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    scene.runner.script = script
    async with scene.working():
        (run,) = scene.queue(attempt=attempt)
        await scene.ended(run)
    assert (run.last.ending, run.last.reason) == (ending, reason)


@on_a_loop
async def test_stopped_attempts() -> None:
    """A lost lease stores nothing, a cancel ends the run, and a drain lets another worker retry it."""
    scene = Scene()

    async def hangs(_: Attempt) -> Outcome:
        await asyncio.Event().wait()
        raise AssertionError

    scene.runner.script = hangs
    async with scene.working():
        runs = lost, cancelled, drained = scene.queue(3)
        (cancelled_early,) = scene.queue(cancel=True)
        await scene.until(lambda: len(scene.runner.running) == 3)
        for run, why in zip(runs, (Stop.LOST, Stop.CANCELLED, Stop.DRAIN), strict=True):
            attempt = scene.group.attempts.get(run.key)
            assert attempt is not None
            attempt.stop(why)
        await scene.ended(cancelled, drained, cancelled_early)
    assert lost.results == []
    assert [run.last.ending for run in (cancelled, drained, cancelled_early)] == [
        Ending.CANCELLED,
        Ending.RETRY,
        Ending.CANCELLED,
    ]
    assert scene.observer.counters.lost == 1


@on_a_loop
async def test_while_the_shard_is_down_results_wait_and_old_messages_go_back() -> None:
    scene, go = Scene(message_hold=30), asyncio.Event()

    async def waits(_: Attempt) -> Outcome:
        await go.wait()
        return Succeeded()

    scene.runner.script = waits
    async with scene.working():
        (run,) = scene.queue()
        await scene.until(lambda: scene.runner.running)
        scene.database.down = True
        go.set()
        fresh, old = Run(key=run.key, attempt=7), Run(key=run.key, attempt=8)
        returned = scene.deliver(old, ago=31)
        kept = scene.deliver(fresh)
        await scene.until(lambda: returned in scene.answers)
        assert (scene.answers[returned], kept in scene.answers, run.results) == ("requeue", False, [])
        scene.database.down = False
        await scene.ended(run)
        await scene.until(lambda: kept in scene.answers)
    assert run.status is RunStatus.SUCCEEDED


@on_a_loop
async def test_result_that_the_database_refuses_harms_no_other() -> None:
    scene = Scene()
    scene.runner.script = lambda attempt: Succeeded(error=str(attempt.key))
    async with scene.working():
        runs = scene.queue(8)
        scene.database.refuses = lambda result: result.error == str(runs[5].key)
        await scene.ended(*runs)
    assert [run.status is RunStatus.SUCCEEDED for run in runs] == [n != 5 for n in range(8)]
    assert runs[5].last.reason is Reason.INTERNAL


@on_a_loop
async def test_poison_runs_execute_one_at_a_time() -> None:
    scene, go = Scene(), asyncio.Event()

    async def waits(_: Attempt) -> Outcome:
        await go.wait()
        return Succeeded()

    scene.runner.script = waits
    async with scene.working():
        poison_runs = scene.queue(3, is_poison=True)
        (healthy,) = scene.queue()
        await scene.until(lambda: sum(len(run.results) for run in poison_runs) == 2)
        assert len(scene.runner.running) == 2, "one of the poison runs, and the healthy one"
        go.set()
        await scene.ended(*poison_runs, healthy)
    assert sorted(run.last.ending for run in poison_runs) == [Ending.RESUME, Ending.RESUME, Ending.SUCCEEDED]
