"""Local activities: executed in their workflow's worker, without a trigger or a message, and without a run if short.

The workflow's lease covers them. An activity that ends within LOCAL_SECONDS is stored only as events. An activity
that takes longer, or fails, becomes a run that this worker is executing, with its own heartbeats, retries and slot.
Activities go to the queues if this worker does not admit them, if a workflow starts many of them at once, or if
they have a concurrency limit, `wait_for_stop`, or a pool or a name that this worker does not serve. Parallel
activities also go to the queues, and so to all workers, unless they were quick in their last execution here.

An activity that must not be repeated after the death of its worker (one attempt, or `noRetryOn: [lease_expired]`) is
stored as a run before it starts. All others are executed again by the next worker, as the second attempt of a run,
because the interrupted execution counts as the first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass
from math import inf
from typing import Any
from uuid import UUID, uuid4

from msgspec.structs import replace

from tocsin import clock
from tocsin.ids import own_run
from tocsin.model.policy import is_unrepeatable
from tocsin.model.tasks.task_kinds import ACTIVITY, MAX_TARGET_CHARS
from tocsin.store.attempts.overflow import Line
from tocsin.store.attempts.records import Claimed, Ending, Lease
from tocsin.store.workflows.workflow_tasks import ChildRun
from tocsin.workflows.engine.decisions import Decisions
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Event, Kind, gives_up
from tocsin.workflows.history.payload import Payload
from tocsin_tasks.execution.admission import Slot
from tocsin_tasks.execution.attempts import Attempt, Stop, lease_seconds
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.workflows.child_runs import definition_of
from tocsin_tasks.workflows.waiting import wait_for_any

# If a workflow starts more activities at once, they go to the queues and are shared between workers.
MAX_LOCAL = 8
LOCAL_SECONDS = 1.0
QUICK_SECONDS = 0.1  # about the time of the way through a queue
last_seconds: dict[str, float] = {}  # duration of each activity's last execution in this process


@dataclass(slots=True)
class _RunningActivity:
    """Activity that this worker is executing."""

    child: ChildRun
    attempt: Attempt
    work: asyncio.Task[None]


class LocalActivities:
    """Local activities of one workflow task. Used on the executor's loop."""

    def __init__(self, workflow: Attempt, group: SlotGroup) -> None:
        self._workflow = workflow
        self._group = group
        self._pools = group.settings.pool_names
        self._admission = group.attempts.admission
        self._ready: list[ChildRun] = []  # have a slot, but have not started
        self._slots: dict[int, Slot] = {}  # of the ready ones, by their numbers
        self._payloads: dict[int, Payload | None] = {}  # also of the ready ones
        self._running: dict[int, _RunningActivity] = {}

    def __bool__(self) -> bool:
        """Return whether any local activity is running or about to start."""
        return bool(self._running or self._ready)

    def reserve(
        self,
        requested: list[Event],
        parent: Decisions,
        *,
        may_be_local: Callable[[int], bool],
        lost: Collection[int] = (),
    ) -> list[ChildRun]:
        """Reserve slots for the activities to execute locally; return the others, which become runs.

        `lost` are the numbers of activities that a worker may have started without a run before it died.
        """
        if not requested:
            return []
        children = [ChildRun(seq=event.seq, definition=definition_of(event, parent)) for event in requested]
        if lost:
            children = self._with_attempts(children, lost)
        local = [
            child
            for child in children
            if may_be_local(child.seq) and child.attempt == 1 and self._can_be_local(child)
        ]
        if len(local) + len(self._running) > 1:
            local = [child for child in local if _is_quick(child)]
        if len(local) + len(self._running) > MAX_LOCAL or not (local := list(filter(self._admit, local))):
            return children
        # Derived, because `uuid4` releases the GIL, which splits the batches that pass between the threads.
        token = self._workflow.claimed.lease.token.int
        self._ready = [replace(child, token=UUID(int=token ^ child.seq)) for child in local]
        self._payloads = {event.seq: event.payload for event in requested if event.seq in self._slots}
        return [] if len(local) == len(children) else [child for child in children if child not in local]

    def _admit(self, child: ChildRun) -> bool:
        """Take a slot in the tier of the workflow."""
        target = child.definition["task"][ACTIVITY]["name"][:MAX_TARGET_CHARS]
        if slot := self._admission.admit(Line(self._workflow.slot.queue, ACTIVITY, target)):
            self._slots[child.seq] = slot
        return slot is not None

    def _with_attempts(self, children: list[ChildRun], lost: Collection[int]) -> list[ChildRun]:
        """Return the children, with `attempt=2` where the first attempt was lost with a worker."""
        started = [child for child in children if child.seq in lost and self._can_be_local(child)]
        if len(started) > MAX_LOCAL:  # the other worker has not executed them locally either
            return children
        return [
            replace(child, attempt=2) if child in started and not _is_unrepeatable(child) else child
            for child in children
        ]

    def _can_be_local(self, child: ChildRun) -> bool:
        pool = child.definition.get("pool")
        return (
            self._group.worker.catalog.has_activity(
                child.definition["task"].get(ACTIVITY, {}).get("name", "")
            )
            and child.definition.keys().isdisjoint(("gate", "waitForStop"))
            and (pool is None or pool in self._pools)
        )

    @property
    def ready(self) -> bool:
        """Return whether activities are about to start."""
        return bool(self._ready)

    def must_be_runs(self, is_awaited: Callable[[int], bool]) -> list[ChildRun]:
        """Return ready activities that must not be repeated, and running ones that belong to an earlier chapter."""
        of_earlier_chapter = [running.child for seq, running in self._running.items() if not is_awaited(seq)]
        return [*(child for child in self._ready if _is_unrepeatable(child)), *of_earlier_chapter]

    def start(self, hold: str | None, stored: Collection[ChildRun]) -> list[ChildRun]:
        """Start the activities that have slots, unless the workflow has a `hold`: a request to cancel or pause.

        Then those that are `stored` as runs are passed on, and the others are returned to become runs.
        """
        ready = self._ready
        self._ready = []
        queued = []
        for child in ready:
            if hold and child not in stored:
                self._admission.release(self._slots.pop(child.seq))
                queued.append(replace(child, token=None))
                continue
            attempt = self._attempt(child, hold)
            attempt.task = work = asyncio.create_task(self._group.dispatcher.execute(attempt))
            self._running[child.seq] = _RunningActivity(child, attempt, work)
        return queued

    async def wait(self) -> tuple[list[Event], list[ChildRun]]:
        """Wait for the first end; return results as inputs, and activities that become runs.

        An activity becomes a run if it failed, or if none has ended within LOCAL_SECONDS.
        """
        works = [running.work for running in self._running.values()]
        await wait_for_any(works, QUICK_SECONDS)
        if not any(work.done() for work in works):
            async with self._workflow.without_slot():  # the activities have slots of their own
                await wait_for_any(works, LOCAL_SECONDS - QUICK_SECONDS)
        finished = [running for running in self._running.values() if running.work.done()]
        ended = []
        runs = []
        for running in finished or self._running.values():
            result = running.attempt.result
            if finished and result is not None and result.ending is Ending.SUCCEEDED:
                ended.append(_end(running))
                del self._running[running.child.seq]
                self._admission.release(running.attempt.slot)
            else:
                runs.append(_with_details(running))
        return ended, runs

    def adopt(self, runs: list[ChildRun], since: float) -> None:
        """Pass activities that were stored as runs to the slot group; their leases began at `since`."""
        for child in runs:
            running = self._running.pop(child.seq)
            running.attempt.lease = lease_seconds(running.attempt.claimed, self._group.settings.run_lease)
            running.attempt.lease_end = since + running.attempt.lease
            self._group.adopt(running.attempt, running.work)

    def drop(self, events: list[Event]) -> None:
        """Stop the activities that the workflow has dropped."""
        for event in events:
            if gives_up(event):
                self._stop(event.seq)

    def close(self) -> None:
        """Stop all activities and release their slots. The next worker executes them again."""
        while self._slots:
            self._admission.release(self._slots.popitem()[1])
        self._ready = []
        for seq in list(self._running):
            self._stop(seq)

    def _stop(self, seq: int) -> None:
        running = self._running.pop(seq, None)
        if running is not None:
            running.attempt.stop(Stop.CANCELLED)
            running.work.add_done_callback(lambda _: self._admission.release(running.attempt.slot))

    def _attempt(self, child: ChildRun, hold: str | None) -> Attempt:
        workflow = self._workflow.claimed
        definition: dict[str, Any] = child.definition
        key = own_run(workflow.lease.key, child.seq)
        claimed = Claimed(
            lease=Lease(key=key, attempt=child.attempt, token=child.token or uuid4(), of=workflow.lease.key),
            job_name=workflow.job_name,
            task=definition["task"],
            retry_policy=definition["retryPolicy"],
            timeout=definition["timeoutSec"],
            blocks_others=False,
            cancel_requested=False,
            lateness=0.0,
            owner=workflow.owner,
            time_zone=workflow.time_zone,
            namespace=workflow.namespace,
            hold=hold,
        )
        deadline = clock.monotonic() + claimed.timeout
        return Attempt(
            claimed=claimed,
            deadline=deadline,
            lease_end=deadline,
            slot=self._slots.pop(child.seq),
            workflow_token=workflow.lease.token,
            arguments_payload=self._payloads.pop(child.seq, None),
        )


def _is_quick(child: ChildRun) -> bool:
    return last_seconds.get(child.definition["task"][ACTIVITY]["name"], inf) < QUICK_SECONDS


def _is_unrepeatable(child: ChildRun) -> bool:
    return is_unrepeatable(child.definition["retryPolicy"])


def _with_details(running: _RunningActivity) -> ChildRun:
    """Return the child run with the details of its last heartbeat, for the next attempt."""
    child = running.child
    if running.attempt.details is None:
        return child
    activity = {**child.definition["task"][ACTIVITY], "details": running.attempt.details}
    return replace(child, definition={**child.definition, "task": {ACTIVITY: activity}})


def _end(running: _RunningActivity) -> Event:
    """Return the end of an activity that has succeeded. Its result is not encrypted yet."""
    payload = running.attempt.result_payload
    assert payload is not None
    data: EventData = {"seq": running.child.seq, "result": payload.fields["result"]}
    return Event(kind=Kind.ACTIVITY_ENDED, at=clock.now(), data=data).attach(
        payload if payload.texts else None
    )
