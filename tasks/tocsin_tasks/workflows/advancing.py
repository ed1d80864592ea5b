"""Middle of a workflow task: pass input to the code and execute local activities, until neither is left."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import timedelta

from msgspec.structs import replace

from tocsin import clock
from tocsin.errors import TocsinError
from tocsin.model.status import RunStatus
from tocsin.runtime import crash_points
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.workflows.lost_requests import COMPLETE_KEY
from tocsin.store.workflows.workflow_tasks import ChildRun, HistoryPage, HistoryRequest, WorkflowTask
from tocsin.workflows.codec import Values
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.engine.next_attempt import TOO_LATE
from tocsin.workflows.errors import OutsideError
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import MAX_EVENTS, MESSAGES, Event, Kind, json_size
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.workflows import queries
from tocsin_tasks.workflows.child_runs import sealed
from tocsin_tasks.workflows.drafts import Draft, requested, unrecorded
from tocsin_tasks.workflows.limits import with_deadline, with_retry
from tocsin_tasks.workflows.local_activities import LocalActivities
from tocsin_tasks.workflows.pinning import Placement
from tocsin_tasks.workflows.reading import Reader, open_page
from tocsin_tasks.workflows.restoring import NewInput

# A workflow task starts no local activities after this time, so that other workflows get a slot.
BUSY_SECONDS = 30.0
_TOO_LONG = "its history has {events} events, more than a workflow may have: let it continue as new"


class LeaseLostError(TocsinError):
    """The lease was lost, so another worker continues the workflow."""


class Advancer:
    """Workflow task of a restored workflow. `group` has the slots of local activities."""

    def __init__(self, reader: Reader, workflow: Execution, group: SlotGroup, placement: Placement) -> None:
        self._reader = reader
        self._code = reader.code
        self._attempt = reader.attempt
        self._workflow = workflow
        self._group = group
        self._placement = placement
        workflow.find_successor = placement.successor if placement.own else None
        self._activities = LocalActivities(self._attempt, group)
        claimed = self._attempt.claimed
        self._draft = Draft(workflow.events, workflow.wakes_at)
        # After the death of a worker no activity is local: if one of them killed it, its own run must count that.
        self._local_until = clock.monotonic() + (0 if claimed.deaths else BUSY_SECONDS)

    async def advance(self, new: NewInput) -> WorkflowTask:
        """Continue the workflow until it waits or ends; return the last part to store, with encoded values."""
        try:
            while True:
                await self._decide(new)
                if self._workflow.is_over or not self._activities:
                    break
                new = await self._execute_locally()
            if self._workflow.has_left:
                return await self._leave()
            last = with_retry(await self._store_earlier_parts(), self._attempt.claimed, self._workflow)
            if self._workflow.guard.stops and not self._workflow.ended:  # calls in progress delay the end
                last = replace(last, error=self._workflow.guard.failure(self._workflow.workflow_id)["error"])
            # Source code may contain secrets, like the tracebacks that a codec encrypts.
            state = self._workflow.wait_state(with_source=not self._code.values.has_codec)
            state |= {} if self._workflow.ended else {COMPLETE_KEY: True}
            last = replace(last, wait_state=json.dumps(state, separators=(",", ":")))
            return await self._stored_form(last)
        finally:
            self._activities.close()

    async def _leave(self) -> WorkflowTask:
        """Store the end of the chapter, and wake the workflow on the current release."""
        await self._write(())
        await self._reader.journal.assign(self._attempt.claimed.lease, self._workflow.successor)
        return WorkflowTask(
            history=self._workflow.events,
            events=(),
            wake_at=clock.now(),
            previous_wake_at=self._draft.previous_wake_at,
        )

    async def _stored_form(self, part: WorkflowTask) -> WorkflowTask:
        if self._placement.own:
            part = replace(part, child_runs=tuple(map(self._placement.inherited_by, part.child_runs)))
        values = self._code.values
        return await self._code.with_codec(_sealed, part, values) if values.has_codec else part

    async def _decide(self, new: NewInput) -> None:
        """Pass input to the code, and add its decisions to the draft."""
        workflow = self._workflow
        events = []
        inputs = new.inputs
        if inputs and inputs[0].kind is Kind.REPAIR:
            repair, *inputs = inputs
            events = await self._repair(repair, inputs)
        remaining = [*(unrecorded(inputs, events) if events else inputs), *workflow.due(clock.now())]
        events += await self._code.call(workflow, workflow.answer, remaining)
        crash_points.point("step-answered")
        if workflow.arguments_error:
            self._pass_on_if_possible(workflow.arguments_error)
        # A query must not see an end that a message undoes.
        is_undone = workflow.ended and any(
            event.kind in MESSAGES and not event.precedes for event in unrecorded(inputs, events)
        )
        if new.queries and not is_undone and not workflow.has_left:
            await queries.answer(self._reader, self._attempt.key, workflow, new.queries)
        events += _enforce_limits(workflow)
        self._draft.add(inputs, events)
        if workflow.has_left:  # the next chapter reads these inputs
            self._draft.unread.clear()
        self._draft.emitted += workflow.take_emitted()
        self._activities.drop(events)
        requests = requested(events)
        lost = {
            event.seq: event for event in new.lost if workflow.awaits(event.seq) and event.seq not in requests
        }
        in_time = self._attempt.stopped is None and clock.monotonic() < self._local_until
        self._draft.child_runs += self._activities.reserve(
            [*requests.values(), *lost.values()],
            workflow,
            may_be_local=lambda seq: in_time and not workflow.ended and workflow.awaits(seq),
            lost=lost,
        )

    def _pass_on_if_possible(self, error: str) -> None:
        """Raise OutsideError if a validator has refused arguments that another release may take."""
        placement = self._placement
        if placement.own and placement.is_open and (self._workflow.was_handed_over or placement.fallback()):
            raise OutsideError(f"release {placement.own.name} refuses the arguments: {error}")

    async def _repair(self, repair: Event, inbox: Sequence[Event]) -> list[Event]:
        script = repair.data
        workflow = self._workflow
        data: EventData = {"from": script["from"], "to": str(self._attempt.key), "event": script["event"]}
        data = with_deadline(data, script["deadline"], self._attempt.claimed)
        self._draft.consumed.append(repair)
        reset = Event(kind=Kind.RESET, at=clock.now(), data=data)
        return await self._code.call(workflow, workflow.repair, script, reset, inbox, repair.precedes)

    async def _execute_locally(self) -> NewInput:
        """Start the activities that have slots, and wait for the first end; return the new input."""
        activities = self._activities
        page = HistoryPage()
        since = clock.monotonic()
        runs = activities.must_be_runs(self._workflow.awaits)
        # An activity is stored before it starts: another release might give its idempotency key to another one.
        if runs or self._draft.emitted or activities.ready:
            page = await self._write(runs)
            crash_points.point("step-written")
        self._draft.child_runs += activities.start(page.hold, runs)
        activities.adopt(runs, since)
        ended: list[Event] = []
        if activities:
            ended, runs = await activities.wait()
            if runs:
                since = clock.monotonic()
                # Replaces `page`: input that was read before but not processed is still in the inbox.
                page = await self._write(runs)
                crash_points.point("step-handed-over")
                activities.adopt(runs, since)
        if page.hold == "pause":  # further requests are stored as runs, which wait
            self._local_until = 0
            return NewInput(ended)
        return NewInput([*page.inbox, *ended], page.queries)

    async def _write(self, runs: Sequence[ChildRun]) -> HistoryPage:
        """Store the draft, and local activities as runs of this worker; return the inbox. Raises LeaseLostError."""
        last = await self._store_earlier_parts()
        if runs:
            lease = timedelta(seconds=self._group.settings.run_lease)
            last = replace(
                last,
                child_runs=(*last.child_runs, *runs),
                owner=self._group.worker.worker_id,
                lease=lease,
                size=last.size + sum(json_size(run.definition) for run in runs),
            )
        page = await self._store(last)
        self._draft = Draft(self._workflow.events, self._draft.previous_wake_at)
        if page.inbox or page.queries:
            await self._code.with_codec(open_page, page, self._code.values)
        return page

    async def _store_earlier_parts(self) -> WorkflowTask:
        """Store all parts of the draft but the last, and return that."""
        *earlier, last = self._draft.parts(self._workflow)
        for part in earlier:
            await self._store(part)
            crash_points.point("part-stored")
        return last

    async def _store(self, part: WorkflowTask) -> HistoryPage:
        claimed = self._attempt.claimed
        result = Result(
            lease=claimed.lease,
            blocks_others=claimed.blocks_others,
            ending=Ending.KEEP,
            workflow_task=await self._stored_form(part),
        )
        status, page = await self._reader.journal.write(result)
        if status is not RunStatus.RUNNING:
            raise LeaseLostError("the lease of the workflow was lost")
        await self._reader.progressed()
        if not page.is_incomplete:
            return page
        return await self._reader.completed(page, HistoryRequest(key=claimed.lease.key, after=-1))


def _sealed(workflow_task: WorkflowTask, values: Values) -> WorkflowTask:
    """Return the workflow task with encoded values."""
    return replace(
        workflow_task,
        events=tuple(values.sealed(event) for event in workflow_task.events),
        emitted=tuple((number, values.seal(value)) for number, value in workflow_task.emitted),
        child_runs=tuple(
            replace(child, definition=sealed(child.definition, values)) for child in workflow_task.child_runs
        ),
    )


def _enforce_limits(workflow: Execution) -> list[Event]:
    """End a workflow at its deadline, its limit of events or the stop of its repair; return the new events."""
    if workflow.ended:
        return []
    if workflow.deadline is not None and workflow.deadline <= clock.now():
        return workflow.give_up(TOO_LATE)
    if workflow.chapter_events > MAX_EVENTS:
        return workflow.give_up(_TOO_LONG.format(events=workflow.chapter_events))
    return workflow.stop_repair_if_due(clock.now())
