"""Server of the test environment: the API's operations on workflows, and one clock for all their runs.

A start or a signal executes no activity, because the application may still be inside its transaction. Activities run
when a client reads or waits, and when the test advances the time.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from itertools import count
from math import inf
from typing import Any
from urllib.parse import unquote
from uuid import UUID

import httpx

from tocsin import json_body
from tocsin.client import payloads
from tocsin.client.substitute import unsupported
from tocsin.errors import ConflictError, InvalidError, JsonError, NotFoundError
from tocsin.ids import RunKey
from tocsin.model.problems import parse
from tocsin.testing.runs import Run
from tocsin.transactions import Database, DjangoDatabase
from tocsin.workflows import codec, django_thread
from tocsin.workflows.checks import UnsafeWorkflowError, check
from tocsin.workflows.definitions import workflows
from tocsin.workflows.errors import PermanentError
from tocsin.workflows.flow import STEPS
from tocsin.workflows.history import Event, Kind
from tocsin.workflows.start_advice import other_function
from tocsin.workflows.start_request import MessageBody, StartBody, UpdateBody, job_of

_STATUSES = {JsonError: 400, NotFoundError: 404, ConflictError: 409}


class Server:
    """Substitute for API and workers, and messenger between its workflows."""

    def __init__(self, now: datetime, stand_ins: dict[str, Callable[..., Any]]) -> None:
        self.now, self.stand_ins = now, stand_ins
        self.runs: list[Run] = []
        self._numbers = count(1)
        self._outbox: list[tuple[DjangoDatabase, Callable[[], None]]] = []

    def close(self) -> None:
        """Terminate all workflows."""
        self._outbox.clear()
        for run in self.runs:
            run.close(self.now)

    # Requests

    def respond(self, method: str, path: str, body: object) -> httpx.Response:
        """Return the API's response. Raises NotImplementedError for other operations than those on workflows."""
        self.send_outbox()
        try:
            document = json_body.loads(json.dumps(body or {}, allow_nan=False).encode())
            return httpx.Response(200, json=self._route(method, path, document))
        except InvalidError as error:
            errors = [problem.as_dict() for problem in error.problems]
            detail = f"{len(errors)} invalid field{'' if len(errors) == 1 else 's'}."
            return httpx.Response(422, json={"code": error.code, "detail": detail, "errors": errors})
        except (JsonError, NotFoundError, ConflictError) as error:
            problem = {"code": error.code, "detail": str(error), "fix": getattr(error, "fix", None)}
            return httpx.Response(_STATUSES[type(error)], json=problem)

    def _route(self, method: str, path: str, body: Any) -> dict[str, Any]:
        match [method, *map(unquote, path.partition("?")[0].strip("/").split("/"))]:
            case ["POST", "workflows"]:
                return self._start(body)
            case ["POST", "workflows", "batch"]:  # the client then sends each start separately
                raise NotFoundError("the test environment has no batches: use start_workflows")
            case ["GET", "workflows" | "runs", name] if path != "/runs/summary":
                self.advance(timedelta(0))
            case ["POST", "workflows", name, "signal"]:
                self._send(self._find(name), Kind.SIGNAL, parse(MessageBody, body))
            case ["POST", "workflows", name, "query" | "update" as kind]:
                self.advance(timedelta(0))
                run, message = self._find(name), parse(UpdateBody, body)
                return {"runId": run.run_id, "answerId": self._send(run, Kind(kind), message)}
            case ["GET", "workflows", name, "answers", answer_id]:
                return _answer(self._find(name), answer_id)
            case ["POST", "workflows" | "runs", name, "cancel"]:
                reason = _cancelled(body.get("reason"))
                self._find(name).send(Event(kind=Kind.CANCEL, at=self.now, data={"reason": reason}))
            case ["POST", "workflows", name, "terminate"]:
                self._find(name).terminate(self.now, _cancelled(body.get("reason")))
            case _:
                raise unsupported(f"{method} {path}")
        return self._find(name).document()

    def _newest(self, name: str) -> Run | None:
        return next((run for run in reversed(self.runs) if name in (run.workflow_id, run.run_id)), None)

    def _find(self, name: str) -> Run:
        if run := self._newest(name):
            return run
        if self._newest(name.partition("/")[0]):
            raise unsupported(f"access to the child workflow {name}")
        raise NotFoundError(f"workflow {name} not found")

    def _start(self, body: Any) -> dict[str, Any]:
        start, number = parse(StartBody, body), next(self._numbers)
        name = start.id or f"{start.workflow.rpartition('.')[2]}-{number:012x}"
        job_of(start, name)
        _check_workflow(start.workflow)
        run = self._newest(name)
        if run is None or run.ended or start.if_running != "use":
            if run is not None:
                self._release_id(run, start)
            start = start.model_copy(update=_arguments(start))
            run = Run(RunKey(UUID(int=number), 0), name, start, self.now, self.stand_ins, self)
            self.runs.append(run)
        if start.signal:
            self._send(run, Kind.SIGNAL, start.signal)
        answer_id = self._send(run, Kind.UPDATE, start.update) if start.update else None
        if not run.is_running and run.due_at() == self.now:
            self._step(run)
        warnings = [warning.as_dict() for warning in other_function(start.workflow, run.start.workflow)]
        return run.document() | {"answerId": answer_id} | ({"warnings": warnings} if warnings else {})

    def _release_id(self, previous: Run, start: StartBody) -> None:
        """Apply the start's policy for an ID in use. Raises ConflictError `workflow_id_taken`."""
        if not previous.ended:
            if start.if_running == "terminate":
                previous.terminate(self.now, _cancelled("another workflow was started with its ID"))
                return
            state, fix = "is already running", "ifRunning to use or terminate"
        elif start.if_ended == "start" or (start.if_ended == "failed" and previous.status != "succeeded"):
            return
        else:
            state, fix = "has already ended", "ifEnded to start"
        raise ConflictError(
            f"workflow {start.id} {state}", code="workflow_id_taken", fix=f"choose another ID, or set {fix}"
        )

    def _send(self, run: Run, kind: Kind, message: MessageBody) -> str | None:
        """Send a message; return the ID of its answer."""
        values = {"name": message.name, **_arguments(message)}
        if isinstance(message, UpdateBody):
            values["id"] = message.id or f"{next(self._numbers):032x}"
        run.send(Event(kind=kind, at=self.now, data=values))
        return values.get("id")

    # Messages between workflows

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Send a workflow's signal. Raises PermanentError if the receiver is unknown or has ended."""
        self._forward(workflow_id, Kind.SIGNAL, {"name": name, "args": args, "kwargs": kwargs})

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Send a workflow's request to cancel. Raises as `signal`."""
        self._forward(workflow_id, Kind.CANCEL, {"reason": _cancelled(reason)})

    def _forward(self, workflow_id: str, kind: Kind, values: dict[str, Any]) -> None:
        try:
            self._find(workflow_id).send(Event(kind=kind, at=self.now, data=values))
        except (NotFoundError, ConflictError, NotImplementedError) as error:
            raise PermanentError(str(error)) from None

    # Time

    def wait(self, run_id: str, timeout: float | None, answer_id: str | None = None) -> None:
        """Let time pass until the run has ended or answered. Raises AssertionError if it would wait forever."""
        run = self._newest(run_id)
        if run is None or (answer_id and not run.was_asked(answer_id)):
            return  # the request that follows is refused

        def is_over() -> bool:
            return run.ended or (answer_id is not None and run.answer(answer_id) is not None)

        self.advance(None if timeout is None else timedelta(seconds=timeout), is_over)
        if timeout is None and not is_over():
            raise AssertionError(f"workflow {run.workflow_id} waits forever: send the signal that it needs")

    def advance(self, limit: timedelta | None, is_over: Callable[[], bool] = lambda: False) -> None:
        """Take the steps of all workflows in the order of their times, until the limit or the condition."""
        until = None if limit is None else self.now + limit
        for _ in range(STEPS):
            self.send_outbox()
            if is_over():
                return
            times = {run: at for run in self.runs if (at := run.due_at()) and (until is None or at <= until)}
            if not times:
                self.now = max(self.now, until or self.now)
                return
            run = min(times, key=times.__getitem__)
            self.now = max(self.now, times[run])
            self._step(run)
        raise AssertionError(f"the workflows have not ended after {STEPS} steps: wait with a timeout")

    def _step(self, run: Run) -> None:
        if not run.is_running and self._is_over_limit(run.start):
            self.runs.remove(run)
            raise unsupported(f"the wait of workflow {run.workflow_id} for its concurrency limit")
        run.step(self.now)

    def _is_over_limit(self, start: StartBody) -> bool:
        if (limit := start.concurrency) is None:
            return False
        runs = [run for run in self.runs if _limit_key(run.start) == _limit_key(start)]
        running = [run for run in runs if run.is_running]
        recent = [run for run in runs if run.started_at and self.now - run.started_at < timedelta(minutes=1)]
        return len(running) >= (limit.max or inf) or len(recent) >= (limit.per_minute or inf)

    # Starts in transactions

    def watch_outbox(self, database: Database, body: Mapping[str, Any], send: Callable[[], None]) -> None:
        """Remember a start in Django's transaction, whose hook does not run in a `TestCase`."""
        _check_workflow(body["workflow"])
        if isinstance(database, DjangoDatabase):
            self._outbox.append((database, send))
        elif not database.has_commit_hook():
            raise unsupported("in_transaction without Django or a Session that is bound to an Engine")

    def send_outbox(self) -> None:
        """Send the starts whose transactions have ended. After a rollback there is no row to send."""
        if self._outbox:
            django_thread.call(self._send_committed)

    def _send_committed(self) -> None:
        starts, self._outbox = self._outbox, []
        for database, send in starts:
            if not database.is_durable():
                self._outbox.append((database, send))
                continue
            with database.begin():
                send()
                # The sender's limit would last as long as the test's transaction.
                database.execute("SET LOCAL idle_in_transaction_session_timeout TO DEFAULT")


def _check_workflow(name: str) -> None:
    if name not in workflows:
        raise LookupError(f"workflow {name} is unknown in this process: import its module in the test")
    if unsafe := check(workflows[name]):
        raise UnsafeWorkflowError(unsafe)


def _arguments(body: StartBody | MessageBody) -> dict[str, Any]:
    """Return the decrypted arguments."""
    return codec.each({"args": body.args, "kwargs": body.kwargs}, payloads.decrypted)


def _limit_key(start: StartBody) -> str | None:
    return (start.concurrency.key or f" {start.workflow}") if start.concurrency else None


def _cancelled(reason: str | None) -> str:
    return f"cancelled on request: {reason}" if reason else "cancelled on request"


def _answer(run: Run, answer_id: str) -> dict[str, Any]:
    if answer := run.answer(answer_id):
        return {"come": True, "result": answer.get("result"), "error": answer.get("error")}
    if run.ended:
        detail = f"workflow {run.workflow_id} ended without an answer"
        raise ConflictError(detail, code="workflow_ended", fix="read its result")
    if not run.was_asked(answer_id):
        raise NotFoundError(f"workflow {run.workflow_id} has no query or update with the ID {answer_id!r}")
    return {"come": False}
