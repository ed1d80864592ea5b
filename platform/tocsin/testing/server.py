"""Server of the test environment: the API's operations on workflows, which a `Simulation` executes.

A start or a signal executes no activity, because the application may still be inside its transaction. Activities run
when a client reads or waits, and when the test advances the time.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from itertools import count
from typing import Any
from urllib.parse import unquote

import httpx

from tocsin import json_body
from tocsin.client import payloads
from tocsin.client.errors import StillRunningError
from tocsin.client.substitute import unsupported
from tocsin.errors import ConflictError, InvalidError, JsonError, NotFoundError
from tocsin.model.problems import parse
from tocsin.testing import documents
from tocsin.transactions import Database, DjangoDatabase
from tocsin.workflows import codec
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.definitions import workflows
from tocsin.workflows.errors import describe
from tocsin.workflows.history.event_data import EventData, from_json
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.host import Host
from tocsin.workflows.requests import update_ids
from tocsin.workflows.requests.start_advice import other_function
from tocsin.workflows.requests.start_request import MessageBody, StartBody, UpdateBody, job_of
from tocsin.workflows.simulator import callers, django_thread
from tocsin.workflows.simulator.simulated_run import SimulatedRun
from tocsin.workflows.simulator.simulation import Simulation, cancellation
from tocsin.workflows.team_code.checks import UnsafeWorkflowError, check

_STATUSES = {JsonError: 400, NotFoundError: 404, ConflictError: 409}


class Server:
    """Substitute for API and workers."""

    def __init__(self, now: datetime, stand_ins: dict[str, Callable[..., Any]], catalog: Catalog) -> None:
        self.stand_ins = stand_ins
        self.simulation = Simulation(now, stand_ins, catalog=catalog)
        self._numbers, self._callers = count(1), self.simulation.callers
        self._outbox: list[tuple[DjangoDatabase, Callable[[], None]]] = []

    def close(self) -> None:
        """Terminate all workflows."""
        self._outbox.clear()
        with self._callers.inside():
            self.simulation.close()

    @contextmanager
    def worker(self, catalog: Catalog, host: Host) -> Iterator[None]:
        """Execute the activities of a `tocsin.Worker` with its objects, on its loop."""
        self.simulation.workers.append((catalog, host))
        try:
            yield
        finally:
            self.simulation.workers.remove((catalog, host))
            host.cancel_calls()

    async def call_async[R](self, function: Callable[[], R]) -> R:
        """Call a function of this server for async code, whose loop runs the async activities meanwhile."""
        return await callers.in_thread(function)

    # Requests

    def respond(self, method: str, path: str, body: object, query: Mapping[str, Any]) -> httpx.Response:
        """Return the API's response. Raises NotImplementedError for other operations than those on workflows."""
        self.send_outbox()
        try:
            document = json_body.loads(json.dumps(body or {}, allow_nan=False).encode())
            with self._callers.inside():
                return httpx.Response(200, json=self._route(method, path, document, query))
        except InvalidError as error:
            errors = [problem.as_dict() for problem in error.problems]
            detail = f"{len(errors)} invalid field{'' if len(errors) == 1 else 's'}."
            return httpx.Response(422, json={"code": error.code, "detail": detail, "errors": errors})
        except (JsonError, NotFoundError, ConflictError) as error:
            problem = {"code": error.code, "detail": str(error), "fix": getattr(error, "fix", None)}
            return httpx.Response(_STATUSES[type(error)], json=problem)

    def _route(self, method: str, path: str, body: Any, query: Mapping[str, Any]) -> dict[str, Any]:
        simulation = self.simulation
        match [method, *_segments(path)]:
            case ["POST", "workflows"]:
                return self._start(body)
            case ["GET", "workflows"]:
                return self._list(query)
            case ["POST", "workflows", "batch"]:  # the client then sends each start separately
                raise NotFoundError("the test environment has no batches: use start_workflows")
            case ["GET", "workflows" | "runs", name] if path != "/runs/summary":
                self.advance(timedelta(0))
            case ["POST", "workflows", name, "signal"]:
                self._send(self._find(name), Kind.SIGNAL, parse(MessageBody, body))
            case ["POST", "workflows", name, "query" | "update" as kind]:
                self.advance(timedelta(0))
                run = self._find(name)
                message = parse(UpdateBody, body)
                return {"runId": run.run_id, "answerId": self._send(run, Kind(kind), message)}
            case ["GET", "workflows", name, "answers", answer_id]:
                return _reply(self._find(name), answer_id)
            case ["POST", "workflows" | "runs", name, "cancel"]:
                request: EventData = {"reason": cancellation(body.get("reason"))}
                simulation.send(self._find(name), Event(kind=Kind.CANCEL, at=simulation.now, data=request))
            case ["POST", "workflows", name, "terminate"]:
                simulation.terminate(self._find(name), cancellation(body.get("reason")))
            case _:
                raise unsupported(f"{method} {path}")
        return documents.run_of(self._find(name))

    def _find(self, name: str) -> SimulatedRun:
        """Return a workflow. An unknown one may be a child that is due, so that work is executed first."""
        try:
            return self.simulation.find(name)
        except NotFoundError:
            self.advance(timedelta(0))
            return self.simulation.find(name)

    def _start(self, body: Any) -> dict[str, Any]:
        start = parse(StartBody, body)
        number = next(self._numbers)
        name = start.id or f"{start.workflow.rpartition('.')[2]}-{number:012x}"
        job_of(start, name)
        _check_workflow(start.workflow)
        workflow = self.simulation.catalog.workflow(start.workflow)
        run = self.simulation.start(workflow, _arguments(start), start, name)
        if start.signal:
            self._send(run, Kind.SIGNAL, start.signal, {} if run.started_at else {"withStart": True})
        answer_id = self._send(run, Kind.UPDATE, start.update) if start.update else None
        self.simulation.begin_if_due(run)
        warnings = [warning.as_dict() for warning in other_function(start.workflow, run.workflow.name)]
        return documents.run_of(run) | {"answerId": answer_id} | ({"warnings": warnings} if warnings else {})

    def _send(
        self, run: SimulatedRun, kind: Kind, message: MessageBody, fields: Mapping[str, Any] | None = None
    ) -> str | None:
        """Send a message, an update only once for each ID; return the ID of its answer."""
        values = {"name": message.name, **_arguments(message), **(fields or {})}
        if isinstance(message, UpdateBody):
            values["id"] = message.id or f"{next(self._numbers):032x}"
        event = Event(kind=kind, at=self.simulation.now, data=from_json(values))
        if kind is Kind.QUERY:
            run.messages.append(event)
        elif kind is Kind.SIGNAL or (earlier := _message_with(run, values["id"])) is None:
            self.simulation.send(run, event)
        elif earlier.data["name"] != message.name:
            raise update_ids.reused(values["id"], earlier.data["name"])
        return values.get("id")

    def _list(self, query: Mapping[str, Any]) -> dict[str, Any]:
        self.advance(timedelta(0))
        simulation = self.simulation
        if "parent" in query:
            runs = [child for _, child in self._find(query["parent"]).children.values()]
        else:
            runs = [
                run
                for run in simulation.runs
                if "/" in run.workflow_id or simulation.find(run.workflow_id) is run
            ]
        items = [documents.listed(run) for run in reversed(runs) if documents.matches(run, query)]
        return {"items": items, "nextCursor": None}

    def follow(self, path: str, query: Mapping[str, Any], timeout: float | None) -> Iterator[dict[str, Any]]:
        """Yield the items of a stream, and let time pass until the next one. Raises as `wait`, StillRunningError."""
        match _segments(path):
            case ["workflows", name, "stream"]:
                run, position = self._find(name), int(query.get("position") or query.get("after", 0))
            case _:
                raise unsupported(f"GET {path}")
        while True:
            self._wait(run, timeout, lambda: len(run.stream) > position)
            if len(run.stream) > position:
                yield documents.item_of(run, position := position + 1)
            elif run.end:
                return
            else:
                raise StillRunningError(f"the stream had no item for {timeout:g} s")

    # Time

    def wait(self, run_id: str, timeout: float | None, answer_id: str | None = None) -> None:
        """Let time pass until the run has ended or answered. Raises AssertionError if it would wait forever."""
        with suppress(NotFoundError):  # the request that follows is refused, also for an unknown answer
            run = self._find(run_id)
            if answer_id is None or _message_with(run, answer_id):
                self._wait(
                    run, timeout, lambda: answer_id is not None and _answer(run, answer_id) is not None
                )

    def _wait(self, run: SimulatedRun, timeout: float | None, is_ready: Callable[[], bool]) -> None:
        self.advance(
            None if timeout is None else timedelta(seconds=timeout), lambda: bool(run.end) or is_ready()
        )
        if timeout is None and not (run.end or is_ready() or callers.is_cancelled()):
            name = run.innermost_awaited().workflow_id
            raise AssertionError(f"workflow {name} waits forever: send the signal that it needs")

    def advance(self, limit: timedelta | None, is_over: Callable[[], bool] = lambda: False) -> None:
        """Take the steps of all workflows in the order of their times, until the limit or the condition."""

        def send_and_check() -> bool:
            self.send_outbox()
            return is_over()

        with self._callers.inside():
            self.simulation.advance(None if limit is None else self.simulation.now + limit, send_and_check)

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
            with self._callers.outside():
                django_thread.call(self._send_committed)

    def _send_committed(self) -> None:
        starts = self._outbox
        self._outbox = []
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


def _segments(path: str) -> list[str]:
    return [*map(unquote, path.partition("?")[0].strip("/").split("/"))]


def _message_with(run: SimulatedRun, answer_id: str) -> Event | None:
    return next((message for message in run.messages if message.data.get("id") == answer_id), None)


def _answer(run: SimulatedRun, answer_id: str) -> EventData | None:
    """Return the result or error of a query or an update; None if it has none yet."""
    if run.started_at is None or (message := _message_with(run, answer_id)) is None:
        return None
    if message.kind is Kind.UPDATE:
        answers = (event.data for event in run.history if event.kind is Kind.UPDATED)
        return next((answer for answer in answers if answer["id"] == answer_id), None)
    try:
        return {"result": run.execution.query(message.data["name"], message.data)}
    except Exception as error:
        return {"error": describe(error)}


def _reply(run: SimulatedRun, answer_id: str) -> dict[str, Any]:
    if answer := _answer(run, answer_id):
        return {"come": True, "result": answer.get("result"), "error": answer.get("error")}
    if run.end:
        detail = f"workflow {run.workflow_id} ended without an answer"
        raise ConflictError(detail, code="workflow_ended", fix="read its result")
    if _message_with(run, answer_id) is None:
        raise NotFoundError(f"workflow {run.workflow_id} has no query or update with the ID {answer_id!r}")
    return {"come": False}
