"""Runner of workflows: each claim executes one workflow task.

A workflow task reads the events since the last one that this worker knows (`restoring`), passes new input to the
workflow's code (`advancing`), and gives the decisions to the finisher, which stores them under the lease together
with the results of other attempts. If the code does not fit the history (`DeterminismError`), or this worker does not
have the workflow, the history stays unchanged and the workflow task is retried, until a worker has suitable code.

Each worker caches sleeping workflows (`cache`), and replays only the new events of these.

Weakness: the history of a workflow that is not cached is read and replayed completely.
"""

from __future__ import annotations

import logging
from collections.abc import Coroutine, Mapping, Sequence
from datetime import timedelta
from typing import Any
from weakref import WeakSet

from tocsin.errors import ShardUnavailableError, TocsinError
from tocsin.ids import RunKey
from tocsin.runtime import crash_points
from tocsin.store.shards import Shard
from tocsin.store.workflows.ended import QUERY_ENDED
from tocsin.store.workflows.lookup import LINK
from tocsin.telemetry import traces
from tocsin.workflows.codec import Values
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import DeterminismError, OutsideError
from tocsin.workflows.history.events import WARN_EVENTS
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    Outcome,
    Resume,
    Succeeded,
    WorkflowDecided,
    passed_on,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.workflows import link_runner
from tocsin_tasks.workflows.advancing import Advancer, LeaseLostError
from tocsin_tasks.workflows.cache import WorkflowCache
from tocsin_tasks.workflows.caller_trace import workflow_spans
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.pinning import OtherReleaseError, Placement, ReleaseDirectory
from tocsin_tasks.workflows.queries import answer_ended
from tocsin_tasks.workflows.reading import Reader
from tocsin_tasks.workflows.restoring import PostponedError, Restorer
from tocsin_tasks.workflows.side_thread import BlockedError
from tocsin_tasks.workflows.value_budget import ValueBudget
from tocsin_tasks.workflows.workflow_code import WorkflowCode

logger = logging.getLogger(__name__)
RETRY_DELAY = timedelta(seconds=30)
BLOCKED_RETRY_DELAY = timedelta(minutes=5)  # each attempt blocks all other workflows for some seconds
SHORT_RETRY_DELAY = timedelta(seconds=1)


class WorkflowRunner(Runner):
    """Runner of workflows, used on the executor's loop. The workflows' code runs in a separate thread."""

    resumable = True  # another worker needs only the history

    def __init__(self, activities: SlotGroup, journals: Mapping[Shard, Journal], values: Values) -> None:
        """`activities` are the slots of local activities."""
        self._activities = activities
        self._journals = journals
        self._shards = activities.settings.shards
        self._code = WorkflowCode(values)
        self._releases = ReleaseDirectory(activities.settings, activities.worker.catalog)
        self._cache = WorkflowCache(self._code, self._journal_of)
        self._budget = ValueBudget()
        self._warned: WeakSet[Execution] = WeakSet()  # of their long histories

    def _journal_of(self, key: RunKey) -> Journal:
        return self._journals[self._shards.shard_of(key.partition)]

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the watch over workflows that block, the sweep of the cache, and the registration of the release."""
        registration = [self._releases.register_forever()] if self._activities.settings.release else []
        return [self._code.watch_forever(), self._cache.sweep_forever(), *registration]

    async def run(self, attempt: Attempt) -> Outcome:
        """Continue the workflow until it waits for an event from outside this worker, or ends."""
        attempt.ends_by_itself = True  # a drain that interrupted it would repeat its local activities
        reader = Reader(
            attempt, self._journal_of(attempt.key), self._code, self._budget, self._activities.worker.catalog
        )
        crash_points.point("step-begun")
        try:
            return await self._run_or_pass_on(reader)
        except PostponedError as error:
            return error.outcome
        except ShardUnavailableError as error:
            return Resume(delay=SHORT_RETRY_DELAY, error=f"the workflow's history cannot be reached: {error}")
        except LeaseLostError as error:
            # Not stored, because the lease is lost.
            return Resume(delay=SHORT_RETRY_DELAY, error=str(error))
        except (OutsideError, DeterminismError) as error:  # another worker may have the code, or the codec
            return passed_on(attempt.claimed, str(error))
        except TocsinError as error:
            return Resume(delay=RETRY_DELAY, error=str(error))
        except BlockedError as error:
            stack = await self._code.with_codec(self._code.values.seal, error.stack)
            return Resume(delay=BLOCKED_RETRY_DELAY, error=str(error), traceback=stack)
        except RuntimeError as error:  # the code loops without waiting
            return Resume(delay=BLOCKED_RETRY_DELAY, error=str(error))
        except Exception as error:
            logger.exception(
                "workflow_task_failed run_id=%s formerly=step_failed: internal error of the worker",
                attempt.key,
            )
            return Resume(delay=RETRY_DELAY, error=f"internal error of the worker: {type(error).__name__}")
        finally:
            self._budget.release(reader)

    async def _run_or_pass_on(self, reader: Reader) -> Outcome:
        claimed = reader.attempt.claimed
        if claimed.task["workflow"]["name"] == LINK:
            return await link_runner.run(reader, self._shards)
        placement = await self._releases.placement(claimed)
        try:
            if claimed.task["workflow"]["name"] != QUERY_ENDED:
                return await self._continue(reader, placement)
            await answer_ended(reader, placement)
        except OtherReleaseError as error:
            await reader.journal.assign(claimed.lease, error.release)
            return Resume(delay=timedelta(0), begun=False, error=str(error))
        except OutsideError, DeterminismError:
            if placement.is_open:
                await reader.journal.assign(claimed.lease, placement.fallback())
            raise
        return Succeeded()

    async def _continue(self, reader: Reader, placement: Placement) -> Outcome:
        key = reader.attempt.key
        restorer = Restorer(reader, self._cache.take(key), placement)
        try:
            workflow, new_input = await restorer.restore()
            new_input.inputs = await reader.with_late_messages(new_input.inputs)
            crash_points.point("step-replayed")
            if placement.own and placement.is_open:
                await reader.journal.assign(reader.attempt.claimed.lease, placement.own.name, is_pinned=True)
            workflow_task = await Advancer(reader, workflow, self._activities, placement).advance(new_input)
        except BaseException:
            if restorer.workflow is not None:
                self._code.discard(restorer.workflow)
            raise
        crash_points.point("step-ended")
        if workflow_task.end is not None:
            traces.record(workflow_spans, key, workflow, workflow_task.end)
        self._store_in_cache(reader.attempt, workflow)
        return WorkflowDecided(workflow_task=workflow_task)

    def _store_in_cache(self, attempt: Attempt, workflow: Execution) -> None:
        """Cache the workflow for its next workflow task, unless it has ended."""
        key = attempt.key
        if workflow.ended:
            if not workflow.mailbox.all_handlers_finished:
                logger.warning(
                    "handlers_interrupted run_id=%s: the workflow ended while a signal or an update was handled; "
                    "await workflow.until(workflow.all_handlers_finished)",
                    key,
                )
            self._code.discard(workflow)
            return
        if (workflow.chapter_events > WARN_EVENTS or workflow.is_large) and workflow not in self._warned:
            self._warned.add(workflow)
            logger.warning(
                "workflow_history_long run_id=%s events=%d formerly=workflow_long: let the workflow continue as new",
                key,
                workflow.chapter_events,
            )
        attempt.on_stored = self._cache.put(key, workflow)

    async def close(self) -> None:
        """End the thread."""
        self._code.close()
