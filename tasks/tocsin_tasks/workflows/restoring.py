"""Start of a workflow task: the workflow in the state of its history, and its new input."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from tocsin import clock
from tocsin.store.attempts.records import Claimed
from tocsin.store.workflows.workflow_tasks import HistoryPage, WorkflowTask
from tocsin.workflows import definitions
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.engine.next_attempt import with_call_of
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import ENDINGS, REQUESTS, Event, Kind
from tocsin_tasks import earlier_releases
from tocsin_tasks.execution.outcome import (
    Outcome,
    WorkflowDecided,
    held,
)
from tocsin_tasks.workflows.limits import (
    begin_again,
    deadline,
    until_retry,
    with_deadline,
)
from tocsin_tasks.workflows.pinning import Placement
from tocsin_tasks.workflows.queries import answer_from_history
from tocsin_tasks.workflows.reading import Reader


class PostponedError(Exception):
    """Workflow whose code must not run now. `outcome` lets it wait."""

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome


@dataclass(slots=True)
class NewInput:
    """New inputs of a workflow, and queries, which are answered after the inputs."""

    inputs: list[Event]
    queries: list[Event] = field(default_factory=list)
    # Requests without a run: local activities whose worker died.
    lost: list[Event] = field(default_factory=list)


class Restorer:
    """Restorer of one workflow. `workflow` is the execution so far, which the caller must discard after an error."""

    def __init__(self, reader: Reader, cached: Execution | None, placement: Placement) -> None:
        self._reader = reader
        self._code = reader.code
        self._claimed = reader.attempt.claimed
        self._key = reader.attempt.key
        self._placement = placement
        self.workflow = cached

    async def restore(self) -> tuple[Execution, NewInput]:
        """Return the workflow and its new input. Raises NotNowError, and the errors of reading and replaying."""
        claimed = self._claimed
        cached = self.workflow
        # A repaired child has a history.
        if claimed.is_first and not claimed.has_messages and "runId" not in claimed.task["workflow"]:
            return await self._start(HistoryPage())
        page = await self._reader.read(self._key, cached.events if cached else 0)
        if page.hold == "pause":
            # The time counts only if the workflow is resumed before this is stored.
            raise PostponedError(
                WorkflowDecided(workflow_task=WorkflowTask(history=0, events=(), wake_at=clock.now()))
            )
        if cached is not None:
            if not self._placement.is_open and await self._catch_up(cached, page):
                return cached, await self._new_input(cached, page, page.history[1:])
            page = await self._reader.read(self._key)
        if page.inbox and page.inbox[0].kind is Kind.REPAIR:
            return await self._before_repair(page)
        if not page.history:
            return await self._start(page)
        if page.history[-1].kind in ENDINGS:
            return await self._retry(page)
        workflow = self._new(page.first - 1, page.history[0])
        is_open = any(event.kind is Kind.RESET and event.data.get("open") for event in page.inbox)
        await self._code.replay(workflow, page.history, self._reader.progressed, open_end=is_open)
        return workflow, await self._new_input(workflow, page, page.history)

    def _new(self, events: int, first: Event, *, needs_code: bool = True) -> Execution:
        """Return a workflow whose code has not run. The history has its original name; the job may have changed."""
        name = first.data.get("name") or self._claimed.task["workflow"]["name"]
        if needs_code:
            self._placement.admit(first.data)
        if needs_code or self._reader.catalog.has_workflow(name):
            definition = self._reader.catalog.workflow(name)
        else:
            definition = definitions.Workflow(name=name, function=_unknown_code)
        workflow = Execution(definition, str(self._key))
        workflow.events, workflow.workflow_id = events, _plain_id(self._claimed)
        workflow.origin = str(self._key)  # unless the history has one
        workflow.began = workflow.began_before = events + 1
        if self.workflow is not None:
            self._code.discard(self.workflow)
        self.workflow = workflow
        return workflow

    async def _start(self, page: HistoryPage) -> tuple[Execution, NewInput]:
        if self._claimed.hold is not None and page.hold is None:
            raise PostponedError(held(self._claimed))
        started = await self._event_of_task()
        # A workflow with a misspelled name can be cancelled too.
        is_cancelled = any(event.kind is Kind.CANCEL for event in page.inbox)
        workflow = self._new(0, started, needs_code=not is_cancelled or "begun" in started.data)
        return workflow, NewInput([started, *page.inbox], page.queries)

    async def _event_of_task(self) -> Event:
        """Return the event that starts the claimed task."""
        stored = _first_event(await self._reader.whole_claim())
        return await self._code.with_codec(self._code.values.opened, stored)

    async def _retry(self, page: HistoryPage) -> tuple[Execution, NewInput]:
        """Begin the next attempt of a workflow that has failed, unless its backoff lasts."""
        if backoff := until_retry(page):
            await answer_from_history(self._reader, self._key, self._claimed.task["workflow"]["name"], page)
            raise PostponedError(WorkflowDecided(workflow_task=backoff))
        first = begin_again(page.history, self._claimed)
        if self._claimed.is_workflow_job and "retryAt" not in page.history[-1].data:
            # A redrive executes the job's present task, which may have been corrected since the failure.
            first = with_call_of(await self._event_of_task(), first)
        workflow = self._new(page.first + len(page.history) - 1, first)
        workflow.began = page.first  # keeps the chapter of the failed attempt
        cancellations = earlier_releases.cancellations_before_retry(page.history)
        return workflow, NewInput([first, *cancellations, *page.inbox], page.queries)

    async def _before_repair(self, page: HistoryPage) -> tuple[Execution, NewInput]:
        """Replay the copied part of the chapter that a script continues."""
        script = page.inbox[0].data
        if script["isWholeChapter"]:
            first = Event(kind=Kind.STARTED, at=clock.now(), data=script["steps"][0]["data"])
            workflow = self._new(script["event"] - 1, first)
            workflow.keep_history()
        else:
            workflow = self._new(page.first - 1, page.history[0])
            workflow.keep_history()
            await self._code.replay(workflow, page.history, self._reader.progressed)
        return workflow, NewInput(page.inbox, page.queries)

    async def _catch_up(self, workflow: Execution, page: HistoryPage) -> bool:
        """Replay events that other workers have stored; return False if the whole history must be replayed."""
        if not page.history or (last := workflow.last) is None or page.history[-1].kind in ENDINGS:
            return False
        stored = page.history[0]
        if (stored.kind, stored.at, stored.data) != (last.kind, last.at, last.data):
            return False
        try:
            if len(page.history) > 1:
                await self._code.replay(workflow, page.history[1:], self._reader.progressed)
        except DeterminismError:
            return False
        return True

    async def _new_input(self, workflow: Execution, page: HistoryPage, replayed: list[Event]) -> NewInput:
        requests = {
            event.seq: event for event in replayed if event.kind in REQUESTS and workflow.awaits(event.seq)
        }
        stored = await self._reader.journal.stored_children(self._key, list(requests)) if requests else set()
        inputs = [
            replace(event, data=with_deadline(event.data, workflow.deadline, self._claimed))
            if event.kind is Kind.RESET
            else event
            for event in page.inbox
        ]
        lost = [
            workflow.with_current_arguments(event) for seq, event in requests.items() if seq not in stored
        ]
        return NewInput(inputs, page.queries, lost)


async def _unknown_code() -> None:
    """Stand in for the function of a workflow that was cancelled before its start, which is never called."""


def _plain_id(claimed: Claimed) -> str:
    """Return the ID of a child, or else the name of the job."""
    return str(claimed.task["workflow"].get("workflowId", claimed.job_name))


def _workflow_id(claimed: Claimed) -> str:
    """Return the ID of a new workflow. A job's name alone would select its newest run."""
    return f"{claimed.job_name}@{claimed.lease.key}" if claimed.is_workflow_job else _plain_id(claimed)


def _first_event(claimed: Claimed) -> Event:
    """Return the first input. A workflow that was paused or passed on starts now."""
    is_begun = earlier_releases.may_have_begun(claimed)  # then the event must be that of the dead worker
    task = claimed.task["workflow"]
    at: datetime = claimed.lease.key.scheduled_at + timedelta(seconds=claimed.lateness)
    at = at if claimed.is_first or is_begun else clock.now()
    values = {"name": task["name"], "args": task.get("args", []), "kwargs": task.get("kwargs", {})}
    values |= {
        "workflowId": _workflow_id(claimed),
        **({"context": task["context"]} if task.get("context") else {}),
    }
    values["origin"] = task.get("origin") or claimed.start_key or str(claimed.lease.key)
    values |= {"seed": str(claimed.lease.key), **({"begun": True} if is_begun else {})}
    return Event(kind=Kind.STARTED, at=at, data=from_json(values) | deadline(claimed, at))
