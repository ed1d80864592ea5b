"""Execute attempts: find the runner of the task's kind, give it the secrets, and turn its outcome into a result.

Every exception of a runner becomes an internal failure, to which the retry policy applies; a bug in this code never
loses a run. An attempt with a lost lease has no result.

A run that has lost two workers may have crashed them. When a worker dies, all runs that it had in progress have lost
an attempt, and are executed again together; they would crash together until none has an attempt left. So in each
worker only one such poison run is executed at a time. Its start is stored when it begins; the others are returned for
a moment. Neither they, nor runs whose claim was in progress, lose an attempt if the worker dies then. Runs that have
not lost two workers continue to run next to it; if it crashes the worker again, they lose one attempt.

Weakness: with fewer than three attempts (`retryPolicy.maxAttempts`) a run can fail because of another one.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING

from msgspec.structs import replace

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import NOT_STOPPED, Reason, Suspension
from tocsin.model.tasks.task_kinds import ACTIVITY, WORKFLOW
from tocsin.store.attempts.records import Claimed, Ending, Result
from tocsin_tasks.execution.attempts import Attempt, Stop
from tocsin_tasks.execution.outcome import (
    NO_WORKER,
    Cancelled,
    Failed,
    Outcome,
    Resume,
    Succeeded,
    conclude,
    failed,
    held,
    missed,
    passed_on,
    suspended,
)
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.secret_cache import MissingKeyError, SecretsError

if TYPE_CHECKING:
    from tocsin_tasks.execution.context import WorkerContext

logger = logging.getLogger(__name__)
_KEY_SECONDS = 60.0  # time in which a run is passed on to find a worker with the key of its secrets
_CONTINUED_BY_TARGET = frozenset({Ending.CALLBACK, Ending.POLL})
_WITH_ERROR = (Succeeded, Failed, Cancelled, Resume)
_AWAY_SECONDS = 2.0  # maximum time for which a waiting poison run is returned


class Dispatcher:
    """Dispatcher of attempts to the runners of their kinds; it always sets a result."""

    def __init__(self, worker: WorkerContext, runners: Mapping[str, Runner]) -> None:
        """`runners` are by kind of task; see `tocsin_tasks.runners`."""
        self.runners = runners
        self._secrets = worker.secrets
        self._release = worker.settings.release
        self._teams = worker.settings.served_teams
        self._poison_run = worker.poison_run

    async def execute(self, attempt: Attempt, store: RunStore | None = None) -> None:
        """Execute the attempt and set its result; None when its lease is lost.

        `store` stores the start of a poison run, and reads large arguments; local activities have no run.
        """
        if store is None or not attempt.claimed.is_poison:
            await self._execute(attempt, store)
        elif not await self._execute_isolated(attempt, store):
            reason = "the run has lost two workers and waits to be executed alone"
            # A random time, so that the runs spread out.
            delay = timedelta(seconds=random.uniform(_AWAY_SECONDS / 4, _AWAY_SECONDS))
            attempt.result = conclude(attempt.claimed, Resume(error=reason, delay=delay))

    async def _execute_isolated(self, attempt: Attempt, store: RunStore) -> bool:
        """Execute a poison run; return False if another one is in progress, or its start could not be stored."""
        if self._poison_run.locked():
            return False
        async with self._poison_run:
            started = await _start_poison_run(attempt, store)
            if started:
                await self._execute(attempt, store)
            return started

    async def _execute(self, attempt: Attempt, store: RunStore | None) -> None:
        attempt.begun = True
        if attempt.claimed.is_missed and not attempt.claimed.cancel_requested:
            logger.warning(
                "run_skipped run_id=%s job=%s: %s", attempt.key, attempt.claimed.job_name, NO_WORKER
            )
            attempt.result = missed(attempt.claimed)
            return
        if attempt.claimed.last_failure is not None:
            attempt.result = attempt.claimed.last_failure
            return
        kind = next(iter(attempt.claimed.task), "")
        runner = self.runners.get(kind)
        outcome: Outcome | None = None
        if attempt.stopped is None and not attempt.claimed.cancel_requested:
            if (team := attempt.claimed.namespace) not in self._teams:
                error = f"a worker of the pool {attempt.claimed.pool} does not serve the team {team} (TOCSIN_TEAMS)"
                outcome = passed_on(attempt.claimed, error)
            elif runner is None:
                message = f"this worker cannot execute tasks of the kind {kind!r:.40}"
                outcome = failed(Reason.BAD_TASK, message)
            elif kind in (WORKFLOW, ACTIVITY) and attempt.claimed.release not in (None, self._release):
                # Moved since its message was sent.
                outcome = passed_on(attempt.claimed, f"it belongs to the release {attempt.claimed.release}")
            elif attempt.claimed.hold and kind != WORKFLOW and not _has_begun(attempt.claimed, runner):
                outcome = held(attempt.claimed)  # the runner of workflows knows whether a child has begun
            else:
                outcome = await self._run(runner, attempt, store)
        result = _result(attempt, outcome)
        if result is not None and result.ending in _CONTINUED_BY_TARGET:
            result = replace(
                result, sent_secrets=self._secrets.sealed(attempt) or attempt.claimed.sent_secrets
            )
        attempt.result = result

    async def _run(self, runner: Runner, attempt: Attempt, store: RunStore | None) -> Outcome | None:
        """Run the attempt; return None when it was stopped."""
        try:
            # A workflow needs its arguments only in its first task.
            if store and attempt.claimed.is_outline and not attempt.claimed.lease.is_workflow:
                try:
                    attempt.claimed = await store.with_whole_task(attempt.claimed)
                except ShardUnavailableError as error:
                    return passed_on(attempt.claimed, f"its arguments cannot be read: {error}")
            attempt.secrets = await self._secrets.of(attempt.claimed, attempt.call_deadline)
            attempt.called_at = clock.monotonic()
            attempt.has_effects = not runner.resumable
            outcome = await runner.run(attempt)
        except asyncio.CancelledError:
            if attempt.stopped is None:
                raise  # the event loop shuts down
            return None
        except SecretsError as error:
            if attempt.claimed.poll_url is not None and clock.monotonic() < attempt.deadline:
                return passed_on(attempt.claimed, str(error))  # a failure would start the work again
            if isinstance(error, MissingKeyError) and attempt.claimed.passed_on_seconds < _KEY_SECONDS:
                return passed_on(attempt.claimed, str(error))
            return failed(Reason.SECRET, str(error))
        except Exception as error:
            logger.exception("attempt_failed run_id=%s: internal error of the worker", attempt.key)
            return failed(Reason.INTERNAL, f"internal error of the worker: {type(error).__name__}")
        if isinstance(outcome, _WITH_ERROR) and outcome.error and (mask := attempt.secrets.mask):
            return replace(outcome, error=mask.text(outcome.error))
        return outcome


def _has_begun(claimed: Claimed, runner: Runner) -> bool:
    """Return whether a claim may continue work that is in progress elsewhere."""
    return claimed.poll_url is not None or claimed.is_sent or (runner.resumable and claimed.elapsed > 0)


async def _start_poison_run(attempt: Attempt, store: RunStore) -> bool:
    try:
        return await store.start_poison_run(attempt.claimed.lease)
    except ShardUnavailableError:
        return False
    except Exception:
        logger.exception("start_failed run_id=%s", attempt.key)
        return False


def _result(attempt: Attempt, outcome: Outcome | None) -> Result | None:
    took = clock.monotonic() - attempt.claimed_at
    if outcome is not None:
        return conclude(attempt.claimed, outcome, took)
    match attempt.stopped:
        case Stop.LOST:
            return None
        case Stop.DRAIN if not attempt.has_effects:
            return conclude(attempt.claimed, suspended(Suspension.DEPLOYMENT, timedelta(0)))
        case Stop.DRAIN:
            given_up = failed(Reason.LEASE_EXPIRED, "the worker was stopped before the attempt ended")
            result = conclude(attempt.claimed, given_up, took)
            # Without a backoff, because the target has not failed.
            return result if ACTIVITY in attempt.claimed.task else replace(result, delay=timedelta(0))
        case Stop.CANCELLED | None:
            note = "" if attempt.claimed.poll_url is None else f"; {NOT_STOPPED}"
            return conclude(attempt.claimed, Cancelled(error=f"cancelled on request{note}"))
