"""Runner of workflows: each claim executes one workflow task.

A workflow task reads the events since the last one that this worker knows, passes them to the workflow's code, and
gives the decisions to the finisher, which stores them under the lease together with the results of other attempts.
Short activities are executed locally (`local_activities`); the task then continues with their results. If the code
does not fit the history (`DeterminismError`), or this worker does not have the workflow, the history stays unchanged
and the workflow task is retried after RETRY_DELAY, until a worker has suitable code.

Each worker caches MAX_CACHED sleeping workflows, and replays only the new events of these.

Weakness: the history of a workflow that is not cached is read and replayed completely.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from tocsin import clock, crash_points
from tocsin.errors import ShardUnavailableError, TocsinError
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.store.runs.attempt import Claimed, Ending, Result
from tocsin.store.shards import Shard
from tocsin.store.workflows.ended import QUERY_ENDED
from tocsin.store.workflows.workflow_tasks import ChildRun, HistoryPage, HistoryRequest, WorkflowTask
from tocsin.workflows import definitions
from tocsin.workflows.codec import Values
from tocsin.workflows.errors import DeterminismError, OutsideError
from tocsin.workflows.execution import Execution
from tocsin.workflows.history import ENDINGS, INPUTS, MAX_EVENTS, REQUESTS, WARN_EVENTS, Event, Kind
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.execution import Runner
from tocsin_tasks.execution.outcome import Outcome, passed_on
from tocsin_tasks.execution.slots import SlotGroup
from tocsin_tasks.workflows.child_runs import sealed
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.limits import (
    TOO_LATE,
    BackoffError,
    begin_again,
    deadline,
    until_retry,
    with_retry,
)
from tocsin_tasks.workflows.local_activities import LocalActivities
from tocsin_tasks.workflows.queries import answer_between_attempts, answer_ended, answers
from tocsin_tasks.workflows.side_thread import SideThread

logger = logging.getLogger(__name__)
RETRY_DELAY = timedelta(seconds=30)
BLOCKED_RETRY_DELAY = timedelta(minutes=5)  # each attempt blocks all other workflows for some seconds
BLOCKED_CPU_SECONDS, BLOCKED_SECONDS = 5.0, 30.0
SHORT_RETRY_DELAY = timedelta(seconds=1)
MAX_CACHED = 5000  # workflows in memory, some ten kilobytes each
# A workflow task starts no local activities after this time, so that other workflows get a slot.
BUSY_SECONDS = 30.0


class LeaseLostError(TocsinError):
    """The lease was lost, so another worker continues the workflow."""


@dataclass(slots=True)
class _Draft:
    """Decisions of a workflow task that are not stored yet."""

    history: int
    previous_wake_at: datetime | None
    events: list[Event] = field(default_factory=list)
    child_runs: list[ChildRun] = field(default_factory=list)
    unread: list[Event] = field(default_factory=list)

    @property
    def is_reproducible(self) -> bool:
        """Return whether any worker would take the same decisions, so that activities may start before the write."""
        return len(_reproducible(self.events)) == len(self.events)

    def workflow_task(
        self, workflow: Execution, runs: Sequence[ChildRun] = (), **owner_and_lease: Any
    ) -> WorkflowTask:
        """Return the workflow task to store. A new chapter deletes those before the previous one."""
        continued = any(event.kind is Kind.CONTINUED for event in self.events)
        return WorkflowTask(
            history=self.history,
            events=_with_late_signals(self.events, self.unread),
            child_runs=(*self.child_runs, *runs),
            unread=tuple(self.unread),
            wake_at=workflow.wakes_at,
            previous_wake_at=self.previous_wake_at,
            forget=workflow.began_before if continued else 0,
            **owner_and_lease,
        )


@dataclass(slots=True)
class _PendingInput:
    """New inputs of a workflow, and queries, which are answered after the inputs."""

    inputs: list[Event]
    queries: dict[str, dict[str, Any]] = field(default_factory=dict)
    lost: list[Event] = field(default_factory=list)  # local activities whose worker died


class WorkflowRunner(Runner):
    """Runner of workflows, used on the executor's loop. The workflows' code runs in a separate thread."""

    resumable = True  # another worker needs only the history

    def __init__(self, activities: SlotGroup, journals: Mapping[Shard, Journal], values: Values) -> None:
        """`activities` are the slots of local activities."""
        settings = activities.settings
        self._activities, self._journals, self._values = activities, journals, values
        self._shards, self._lease = settings.shards, timedelta(seconds=settings.run_lease)
        self._cache: OrderedDict[RunKey, Execution] = OrderedDict()
        self._thread = SideThread("workflows")

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the watch over workflows that block."""
        return [self._watch_forever()]

    async def _watch_forever(self) -> None:
        """Interrupt code that does not return, because all workflows of this worker share one thread."""
        while True:
            await asyncio.sleep(1)
            if self._thread.interrupt_after(BLOCKED_CPU_SECONDS, BLOCKED_SECONDS):
                logger.error("workflow_blocked: the code of a workflow does not return and is interrupted")

    async def run(self, attempt: Attempt) -> Outcome:
        """Continue the workflow until it waits for an event from outside this worker, or ends."""
        attempt.ends_by_itself = True  # a drain that interrupted it would repeat its local activities
        journal = self._journals[self._shards.shard_of(attempt.key.partition)]
        activities = LocalActivities(attempt, self._activities, self._values)
        crash_points.point("step-begun")
        try:
            if attempt.claimed.task["workflow"]["name"] == QUERY_ENDED:
                return await answer_ended(
                    attempt, partial(self._read, journal), journal, self._thread, self._values
                )
            workflow, pending = await self._restore(journal, attempt)
            crash_points.point("step-replayed")
            workflow_task = await self._advance(journal, attempt, workflow, pending, activities)
        except BackoffError as backoff:
            return Outcome(workflow_task=backoff.workflow_task)
        except ShardUnavailableError as error:
            return Outcome(
                resume_after=SHORT_RETRY_DELAY, error=f"the workflow's history cannot be reached: {error}"
            )
        except LeaseLostError as error:
            # Not stored, because the lease is lost.
            return Outcome(resume_after=SHORT_RETRY_DELAY, error=str(error))
        except OutsideError as error:  # this worker does not have the code of the workflow or an activity
            return passed_on(attempt.claimed, str(error))
        except TocsinError as error:
            return Outcome(resume_after=RETRY_DELAY, error=str(error))
        except RuntimeError as error:  # the code blocks, or loops without waiting
            return Outcome(resume_after=BLOCKED_RETRY_DELAY, error=str(error))
        except Exception as error:
            logger.exception(
                "workflow_task_failed run_id=%s formerly=step_failed: internal error of the worker",
                attempt.key,
            )
            return Outcome(
                resume_after=RETRY_DELAY, error=f"internal error of the worker: {type(error).__name__}"
            )
        finally:
            activities.close()
        crash_points.point("step-ended")
        self._store_in_cache(attempt.key, workflow)
        return Outcome(workflow_task=self._sealed(workflow_task))

    async def _restore(self, journal: Journal, attempt: Attempt) -> tuple[Execution, _PendingInput]:
        """Return the workflow in the state of its history, and its new input."""
        claimed, key = attempt.claimed, attempt.key
        workflow = self._cache.pop(key, None)
        if claimed.is_first and "runId" not in claimed.task["workflow"]:  # a repaired child has a history
            return _new(claimed, 0), _PendingInput([self._values.opened(_start(claimed))])
        request = HistoryRequest(key=key, after=workflow.events if workflow else 0)
        with attempt.without_slot():  # held slots would keep the batches of claims and reads small
            page = await self._read(journal, request)
        if workflow is not None and not await self._catch_up(workflow, page):
            workflow.close()
            workflow, page = None, await self._read(journal, HistoryRequest(key=key))
        pending = _PendingInput(page.inbox, page.queries)
        if workflow is None:
            if page.history and page.history[-1].kind in ENDINGS:  # a failed workflow that is retried
                if backoff := until_retry(page):
                    await answer_between_attempts(claimed, page, journal, self._thread, self._values)
                    raise BackoffError(backoff)
                pending.inputs.insert(0, begin_again(page.history, claimed))
                workflow = _new(claimed, page.first + len(page.history) - 1)
                workflow.began = page.first  # keeps the chapter of the failed attempt
                return workflow, pending
            if not page.history:
                pending.inputs.insert(0, self._values.opened(_start(claimed)))
            workflow = _new(claimed, max(0, page.first - 1), page.history)
            await self._thread.run(partial(workflow.replay, page.history, open_end=_has_open_end(page)))
        elif len(page.history) == 1:
            return workflow, pending
        if children := workflow.pending:
            stored = await journal.stored_children(key, [event.seq for event in children])
            pending.lost = [event for event in children if event.seq not in stored]
        return workflow, pending

    async def _catch_up(self, workflow: Execution, page: HistoryPage) -> bool:
        """Replay events that other workers have stored; return False if the whole history must be replayed."""
        if not _matches(workflow, page) or page.history[-1].kind in ENDINGS:
            return False
        if len(page.history) == 1:
            return True
        try:
            await self._thread.run(workflow.replay, page.history[1:])
        except DeterminismError:
            return False
        return True

    async def _advance(
        self,
        journal: Journal,
        attempt: Attempt,
        workflow: Execution,
        pending: _PendingInput,
        activities: LocalActivities,
    ) -> WorkflowTask:
        """Pass input to the code and execute local activities, until neither is left; return what is not stored."""
        draft = _Draft(history=workflow.events, previous_wake_at=workflow.wakes_at)
        # After the death of a worker no activity is local: if one of them killed it, its own run must count that.
        until = clock.monotonic() + (0 if attempt.claimed.deaths else BUSY_SECONDS)
        while True:
            events = await self._thread.run(workflow.answer, [*pending.inputs, *workflow.due(clock.now())])
            crash_points.point("step-answered")
            if pending.queries:
                await journal.answer(attempt.key, answers(workflow, pending.queries, self._values))
            events += _enforce_limits(workflow)
            draft.events += events
            draft.unread += _without(pending.inputs, events)
            activities.drop(events)
            repeated = [event for event in pending.lost if event in workflow.pending and event not in events]
            lost = [*repeated, *(_reproducible(events) if attempt.claimed.deaths else ())]
            in_time = attempt.stopped is None and clock.monotonic() < until
            awaited = {event.seq for event in workflow.pending}
            draft.child_runs += activities.reserve(
                [*_requested(events), *repeated],
                awaited=awaited if in_time and not workflow.ended else (),
                lost={event.seq for event in lost},
            )
            if workflow.ended or not activities:
                return with_retry(draft.workflow_task(workflow), attempt.claimed, workflow)
            pending = _PendingInput([])
            since, runs = clock.monotonic(), activities.must_be_runs(awaited)
            if runs or (activities.ready and not draft.is_reproducible):
                draft, pending = await self._write(journal, attempt, workflow, draft, runs)
                crash_points.point("step-written")
            activities.start()
            activities.adopt(runs, since)
            if not activities:
                continue
            ended, runs = await activities.wait()
            if runs:
                since = clock.monotonic()
                # Replaces `pending`: input that was read before but not processed is still in the inbox.
                draft, pending = await self._write(journal, attempt, workflow, draft, runs)
                crash_points.point("step-handed-over")
                activities.adopt(runs, since)
            pending.inputs += ended

    async def _write(
        self,
        journal: Journal,
        attempt: Attempt,
        workflow: Execution,
        draft: _Draft,
        runs: Sequence[ChildRun] = (),
    ) -> tuple[_Draft, _PendingInput]:
        """Store the draft; return an empty one and the new input. Raises LeaseLostError."""
        owner_and_lease = {"owner": self._activities.worker.worker_id, "lease": self._lease} if runs else {}
        result = Result(
            lease=attempt.claimed.lease,
            blocks_others=attempt.claimed.blocks_others,
            ending=Ending.KEEP,
            workflow_task=self._sealed(draft.workflow_task(workflow, runs, **owner_and_lease)),
        )
        status, page = await journal.write(result)
        page.inbox = [self._values.opened(event) for event in page.inbox]
        if status is not RunStatus.RUNNING:
            raise LeaseLostError("the lease of the workflow was lost")
        new_draft = _Draft(history=workflow.events, previous_wake_at=draft.previous_wake_at)
        return new_draft, _PendingInput(page.inbox, page.queries)

    async def _read(self, journal: Journal, request: HistoryRequest) -> HistoryPage:
        page = await journal.read(request)
        if self._values.has_codec:
            page.history = [self._values.opened(event) for event in page.history]
            page.inbox = [self._values.opened(event) for event in page.inbox]
        return page

    def _sealed(self, workflow_task: WorkflowTask) -> WorkflowTask:
        """Return the workflow task with encoded values."""
        if not self._values.has_codec:
            return workflow_task
        return replace(
            workflow_task,
            events=tuple(self._values.sealed(event) for event in workflow_task.events),
            child_runs=tuple(
                replace(child, definition=sealed(child.definition, self._values))
                for child in workflow_task.child_runs
            ),
        )

    def _store_in_cache(self, key: RunKey, workflow: Execution) -> None:
        """Cache the workflow for its next workflow task, unless it has ended."""
        if workflow.ended:
            if not workflow.all_handlers_finished:
                logger.warning(
                    "handlers_interrupted run_id=%s: the workflow ended while a signal or an update was handled; "
                    "await workflow.until(workflow.all_handlers_finished)",
                    key,
                )
            workflow.close()
            return
        if workflow.chapter_events > WARN_EVENTS:
            logger.warning(
                "workflow_history_long run_id=%s events=%d formerly=workflow_long: let the workflow continue as new",
                key,
                workflow.chapter_events,
            )
        self._cache[key] = workflow
        if len(self._cache) > MAX_CACHED:
            self._cache.popitem(last=False)[1].close()

    async def close(self) -> None:
        """End the thread."""
        self._thread.close()


_TOO_LONG = "its history has {events} events, more than a workflow may have: let it continue as new"


def _enforce_limits(workflow: Execution) -> list[Event]:
    """End a workflow that has passed its deadline or has too many events; return the new events."""
    if workflow.ended:
        return []
    if workflow.deadline is not None and workflow.deadline <= clock.now():
        return workflow.give_up(TOO_LATE)
    if workflow.chapter_events > MAX_EVENTS:
        return workflow.give_up(_TOO_LONG.format(events=workflow.chapter_events))
    return []


def _without(inputs: Sequence[Event], events: Sequence[Event]) -> list[Event]:
    """Return the items of the inbox among the inputs that have not become events."""
    recorded = {(event.kind, event.item) for event in events}
    return [event for event in inputs if event.item and (event.kind, event.item) not in recorded]


def _with_late_signals(events: Sequence[Event], unread: Sequence[Event]) -> tuple[Event, ...]:
    """Return the events; an ending lists the signals that came too late, which a reset or a retry passes on."""
    signals = [event.data for event in unread if event.kind is Kind.SIGNAL]
    if not signals or not events or events[-1].kind not in ENDINGS:
        return tuple(events)
    *earlier, end = events
    return (*earlier, Event(kind=end.kind, at=end.at, data={**end.data, "signals": signals}))


def _requested(events: Sequence[Event]) -> list[Event]:
    """Return the activities and children that the code has requested and not dropped again."""
    dropped = {
        event.seq for event in events if event.kind is Kind.DROPPED and not event.data.get("unlessStarted")
    }
    return [event for event in events if event.kind in REQUESTS and event.seq not in dropped]


def _reproducible(events: Sequence[Event]) -> list[Event]:
    """Return the events that any worker would produce again, because they follow from the stored history alone."""
    return list(
        takewhile(
            lambda event: (
                event.kind is Kind.STARTED or (event.kind not in INPUTS and event.kind is not Kind.NOTED)
            ),
            events,
        )
    )


def _matches(workflow: Execution, page: HistoryPage) -> bool:
    """Return whether the cached workflow's last event was stored, not a different one of another worker."""
    if not page.history or workflow.last is None:
        return False
    stored, last = page.history[0], workflow.last
    return (stored.kind, stored.at, stored.data) == (last.kind, last.at, last.data)


def _new(claimed: Claimed, events: int, history: Sequence[Event] = ()) -> Execution:
    """Return a workflow whose code has not run yet. The history has its original name; the job may have changed."""
    name = (history[0].data.get("name") if history else None) or claimed.task["workflow"]["name"]
    workflow = Execution(definitions.find(definitions.workflows, name), str(claimed.lease.key))
    workflow.events = events
    workflow.began = workflow.began_before = events + 1
    return workflow


def _start(claimed: Claimed) -> Event:
    """Return the first input. It depends only on the run, so that another worker produces the same one."""
    task = claimed.task["workflow"]
    at = claimed.lease.key.scheduled_at + timedelta(seconds=claimed.lateness)
    values = {"name": task["name"], "args": task.get("args", []), "kwargs": task.get("kwargs", {})}
    return Event(
        kind=Kind.STARTED, at=at, data={**values, "seed": str(claimed.lease.key), **deadline(claimed, at)}
    )


def _has_open_end(page: HistoryPage) -> bool:
    """Return whether a reset has removed the end of this history, so that corrected code may decide differently."""
    return any(event.kind is Kind.RESET and event.data.get("open") for event in page.inbox)
