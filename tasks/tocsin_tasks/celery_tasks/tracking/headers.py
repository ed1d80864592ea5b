"""Headers through which tocsin tells a Celery task about its attempt.

They are read from the top level of the message. `request.headers` is no substitute: Sentry and Datadog add a header
named `headers`, which takes its place.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .reports import Report

URL_HEADER = "tocsin-callback-url"
TOKEN_HEADER = "tocsin-callback-token"
RESULT_HEADER = "tocsin-result"
ATTEMPT_HEADER = "tocsin-attempt"
REPLACED_HEADER = "tocsin-replaced"
BROKER_HEADER = "tocsin-broker"  # only in a recording
MAX_NOTE_CHARS = 500

current_attempt: ContextVar[Attempt | None] = ContextVar("tocsin_attempt", default=None)


@dataclass(eq=False)
class Attempt:
    """Attempt of a run, as one delivery of a message describes it."""

    task_id: str
    awaited_id: str  # differs from `task_id` in the tasks that lead to the end of a replacement
    headers: dict[str, Any]  # tocsin's
    facts: dict[str, Any]  # content of ATTEMPT_HEADER; empty in the messages of releases before 0.5.0
    retries: int = 0
    arguments: str = ""
    holder: str = ""  # ID of this delivery; a broker can deliver a message twice
    has_lease: bool = False  # missing heartbeats mean that the running task is lost
    later_copy: Attempt | None = None  # of the same task; kept alive for the tracker's weak dictionary
    next_task_id: str = ""  # of the message that takes over
    published: int = 0  # number of messages that the task has sent
    is_continued: bool = False  # another message has taken over
    is_retrying: bool = False  # the task is in `retry`
    has_used_retries: bool = False  # Celery has refused a retry
    is_reported: bool = False  # its outcome

    @property
    def is_awaited(self) -> bool:
        """Whether the success of this task ends the run."""
        return self.task_id == self.awaited_id

    @property
    def is_step(self) -> bool:
        """Whether a workflow continues the canvas of this task."""
        return "step" in self.facts

    @property
    def takes_heartbeats(self) -> bool:
        """Whether the sender knows leases and batches of reports, which 0.5.0 does not."""
        return "leaseSec" in self.facts

    @property
    def sequence(self) -> int:
        """Number that rises with each message of the attempt, so that tocsin can ignore a late report."""
        return int(self.facts.get("sequence", 0)) + (self.retries if self.is_awaited else -1)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make this the attempt that the current thread executes."""
        token = current_attempt.set(self)
        try:
            yield
        finally:
            current_attempt.reset(token)

    def is_retried_by(self, headers: Mapping[str, Any]) -> bool:
        """Return whether a message is a retry of this task, which may have lowered its count to wait for free."""
        is_same_task = str(headers.get("id")) == self.task_id
        return is_same_task and (self.is_retrying or headers.get("retries", 0) > self.retries)

    def retry_headers(self, retries: int) -> dict[str, Any]:
        """Return the headers for a retry with this count, whose `sequence` is higher than the present one."""
        if not self.facts or not self.is_awaited or retries > self.retries:
            return self.headers
        facts = {**self.facts, "sequence": self.sequence + 1 - retries}
        return {**self.headers, ATTEMPT_HEADER: json.dumps(facts)}

    def replacement_headers(self) -> dict[str, Any]:
        """Return the headers for the tasks that replace this one."""
        if not self.facts or not self.is_awaited:
            return self.headers
        return {**self.headers, ATTEMPT_HEADER: json.dumps({**self.facts, "sequence": self.sequence + 2})}

    def state_report(self, state: str, note: str, **fields: Any) -> Report:
        """Return the report of a state. A step's note gets the arguments, which tell a group's members apart."""
        text = f"{note}: {self.arguments}" if self.is_step else note
        body = {
            "state": state,
            "note": text[:MAX_NOTE_CHARS].replace("\0", ""),
            "holder": self.holder,
            "sequence": self.sequence,
            "leaseSec": self.facts.get("leaseSec"),
            "hasLease": self.has_lease,
        }
        return self.report({**body, **fields})

    def report(self, body: dict[str, Any]) -> Report:
        """Return a report to the run of this attempt."""
        return Report(self.headers[URL_HEADER], self.headers[TOKEN_HEADER], body, self.takes_heartbeats)


def read_attempt(message: Mapping[str, Any]) -> Attempt | None:
    """Return the attempt in the headers of a message; None if no run waits for the task.

    A task may pass its headers on to another task, which must not report in its place.
    """
    task_id = str(message.get("id"))
    replaced = message.get(REPLACED_HEADER)
    is_carrier = isinstance(replaced, Mapping) and replaced.get("carrier", task_id) == task_id
    for source in (message, message[REPLACED_HEADER]) if is_carrier else (message,):
        names = (URL_HEADER, TOKEN_HEADER, RESULT_HEADER, ATTEMPT_HEADER)
        headers = {name: source[name] for name in names if isinstance(source.get(name), str)}
        facts = json.loads(headers.get(ATTEMPT_HEADER, "{}"))
        awaited_id = str(source.get("id"))
        if (
            URL_HEADER in headers
            and TOKEN_HEADER in headers
            and facts.get("taskId", awaited_id) == awaited_id
        ):
            arguments = f"{message.get('argsrepr')} {message.get('kwargsrepr')}"
            return Attempt(task_id, awaited_id, headers, facts, message.get("retries") or 0, arguments)
    return None


def attempt_of(request: Any) -> Attempt | None:
    """Return the attempt of a task's context, whose attributes are the headers of its message."""
    if not hasattr(request, "id"):
        return None
    attempt = current_attempt.get()
    return attempt if attempt and attempt.task_id == str(request.id) else read_attempt(vars(request))
