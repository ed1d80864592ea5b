"""Run of a workflow in the test environment: a `Flow` with the options of its start, in the form of the API."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from tocsin.client.substitute import unsupported
from tocsin.errors import ConflictError
from tocsin.ids import RunKey, format_job_id
from tocsin.model.responses import RunOut
from tocsin.workflows import update_ids
from tocsin.workflows.activity_context import Messenger
from tocsin.workflows.definitions import workflows
from tocsin.workflows.errors import describe
from tocsin.workflows.flow import Flow
from tocsin.workflows.history import Event, Kind
from tocsin.workflows.start_request import StartBody

_EMPTY_RUN = {name: None for name, field in RunOut.model_fields.items() if field.is_required()}


class _SteppedFlow(Flow[Any]):
    """Flow that shares its clock with others, and therefore takes one step at a time."""

    def due_at(self) -> datetime | None:
        return self.now if self._requested else self._next_time()

    def step(self, now: datetime) -> None:
        self.now = now
        if self._execution.deadline is not None and self._execution.deadline <= now:
            error = "TimeoutError: the workflow has not ended within the timeout"
            self.history += self._execution.give_up(error)
        else:
            self._run_next(now)

    def deliver(self, message: Event) -> None:
        self.now = message.at
        self._receive(message)

    def answer(self, query: dict[str, Any]) -> dict[str, Any]:
        try:
            return {"result": self._execution.query(query["name"], query)}
        except Exception as error:
            return {"error": describe(error)}

    def close(self) -> None:
        self._execution.close()


class Run:
    """Workflow that a client has started. It has no flow until its delay is over."""

    def __init__(
        self,
        key: RunKey,
        workflow_id: str,
        start: StartBody,
        now: datetime,
        stand_ins: Mapping[str, Callable[..., Any]],
        messenger: Messenger,
    ) -> None:
        self.run_id, self.workflow_id, self.start = str(key), workflow_id, start
        self._job_id, self._stand_ins, self._messenger = format_job_id(key.job_id), stand_ins, messenger
        self._created_at, self._starts_at = now, now + timedelta(seconds=start.delay_sec)
        self._flow: _SteppedFlow | None = None
        self._messages: list[Event] = []
        self._queries: dict[str, dict[str, Any]] = {}  # by the ID of the answer
        self._end: Event | None = None
        self._is_in_step = False  # an activity that uses a client lets only the other workflows continue

    @property
    def ended(self) -> bool:
        """Whether the workflow has ended."""
        return self._end is not None

    @property
    def is_running(self) -> bool:
        """Whether the workflow has begun and not ended."""
        return self._flow is not None and not self.ended

    @property
    def started_at(self) -> datetime | None:
        """Time at which the workflow has begun."""
        return self._starts_at if self._flow else None

    @property
    def status(self) -> str:
        """Status in the API, where a workflow that waits is `scheduled`."""
        return self._end.kind.value if self._end else "scheduled"

    def due_at(self) -> datetime | None:
        """Return the time of the next step; None if only a message can cause one."""
        if self.ended or self._is_in_step:
            return None
        return self._flow.due_at() if self._flow else self._starts_at

    def step(self, now: datetime) -> None:
        """Begin the workflow, or let its next activity, child or timer end."""
        self._is_in_step = True
        try:
            if self._flow:
                self._flow.step(now)
            else:
                self._flow = self._begin(now)
        finally:
            self._is_in_step = False
        self._record_end(self._flow)

    def _begin(self, now: datetime) -> _SteppedFlow:
        start = self.start
        values: dict[str, Any] = {"args": list(start.args), "kwargs": start.kwargs}
        values |= {"workflowId": self.workflow_id, "context": start.context}
        if start.timeout_sec is not None:
            values["deadline"] = (now + timedelta(seconds=start.timeout_sec)).isoformat()
        early = [replace(message, at=now) for message in self._messages]
        workflow = workflows[start.workflow]
        return _SteppedFlow(workflow, values, self._stand_ins, None, now, self.run_id, self._messenger, early)

    def _record_end(self, flow: _SteppedFlow) -> None:
        if self.ended or not flow.ended:
            return
        end = self._end = replace(flow.history[-1], at=flow.now)
        policy = self.start.retry_policy
        has_attempts = policy and "max_attempts" in policy.model_fields_set and policy.max_attempts != 1
        if has_attempts and end.kind is Kind.FAILED and not end.data.keys() & {"cut", "permanent"}:
            raise unsupported(f"another attempt of workflow {self.workflow_id} after {end.data['error']!r}")

    def send(self, message: Event) -> None:
        """Deliver a message; an update only once for each ID. Raises ConflictError, InvalidError."""
        if message.kind is Kind.QUERY:
            self._queries[message.data["id"]] = message.data
        elif message.kind is Kind.UPDATE and (earlier := self._update_with(message.data["id"])):
            if earlier["name"] != message.data["name"]:
                raise update_ids.reused(earlier["id"], earlier["name"])
        elif self.ended:
            detail = f"workflow {self.workflow_id} has ended"
            raise ConflictError(detail, code="workflow_ended", fix="read its result")
        elif message.kind is Kind.CANCEL and self._flow is None:
            self.terminate(message.at, message.data["reason"])
        else:
            self._messages.append(message)
            if self._flow:
                self._flow.deliver(message)
                self._record_end(self._flow)

    def terminate(self, now: datetime, error: str) -> None:
        """End the workflow without running its code. Raises ConflictError `run_final`."""
        if self.ended:
            raise ConflictError(f"{self.run_id} is {self.status}", code="run_final", fix="read its result")
        self._end = Event(kind=Kind.CANCELLED, at=now, data={"error": error})

    def was_asked(self, answer_id: str) -> bool:
        """Return whether a query or an update has this ID."""
        return answer_id in self._queries or self._update_with(answer_id) is not None

    def _update_with(self, update_id: str) -> dict[str, Any] | None:
        return next((sent.data for sent in self._messages if sent.data.get("id") == update_id), None)

    def answer(self, answer_id: str) -> dict[str, Any] | None:
        """Return the result or error of a query or an update; None if it has none yet."""
        if self._flow is None:
            return None
        if answer_id in self._queries:
            return self._flow.answer(self._queries[answer_id])
        answers = (event.data for event in self._flow.history if event.kind is Kind.UPDATED)
        return next((answer for answer in answers if answer["id"] == answer_id), None)

    def document(self) -> dict[str, Any]:
        """Return the run as the API does."""
        fields: dict[str, Any] = {
            "run_id": self.run_id, "job_id": self._job_id, "job_name": self.workflow_id, "kind": "workflow",
            "nominal_time": self._created_at, "created_at": self._created_at, "status": self.status,
            "origin": "manual", "attempt": 0, "attempts": [], "cancel_requested": False, "redriven": False,
        }  # fmt: skip
        if self._flow:
            fields |= {"attempt": 1, "started_at": self._starts_at, "reason": "sleeping"}
        if self._end:
            fields |= {"finished_at": self._end.at, **_outcome(self._end)}
        return RunOut.model_validate(_EMPTY_RUN | fields).model_dump(mode="json", by_alias=True)

    def close(self, now: datetime) -> None:
        """Terminate the workflow, and discard its waiting code."""
        if not self.ended:
            self.terminate(now, "the test has ended")
        if self._flow:
            self._flow.close()


def _outcome(end: Event) -> dict[str, Any]:
    """Return the fields of a run that its last event determines."""
    if end.kind is Kind.SUCCEEDED:
        text = json.dumps(end.data["result"], ensure_ascii=False)
        output = {"content_type": "application/json", "size": len(text.encode()), "truncated": False}
        return {"reason": None, "output": output | {"text": text}}
    reason = "permanent" if end.data.get("permanent") else "raised"
    return {
        "reason": "cancelled" if end.kind is Kind.CANCELLED else reason,
        "error": end.data["error"],
        "traceback": end.data.get("traceback"),
    }
