"""Workflows of a test on one clock, which only the test advances: their IDs, limits, children and messages.

A step begins a workflow, executes one activity, or passes on what is due. Of the steps of one instant, those of
children come first, so a child that never waits ends before its parent's next activity begins.
"""

from __future__ import annotations

import heapq
import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import count
from math import inf
from typing import Any
from uuid import UUID

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, own_run_id
from tocsin.workflows import children
from tocsin.workflows.activity_context import ActivityContext, ActivityInfo, NoMessenger, running
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.engine.earlier_calls import outcome_of
from tocsin.workflows.errors import PermanentError
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import GIVEN_UP, PARENT_ENDED, REQUESTS, STOPPED, Event, Kind
from tocsin.workflows.host import Host
from tocsin.workflows.options import StartOptions
from tocsin.workflows.requests import id_rules
from tocsin.workflows.simulator import callers, stand_ins
from tocsin.workflows.simulator.simulated_run import Emitted, SimulatedRun
from tocsin.workflows.values import data

STEPS = 100_000  # of one workflow while a test waits, and most workflows
_RATE_PERIOD = timedelta(minutes=1)


class Simulation:
    """Workflows of one test, and the messenger between them. `order` shuffles the steps of one instant."""

    def __init__(
        self,
        now: datetime,
        replacements: Mapping[str, Callable[..., Any]],
        order: random.Random | None = None,
        catalog: Catalog | None = None,
    ) -> None:
        self.catalog = catalog or Catalog()
        self.now = now
        self._stand_ins = replacements
        self._order = order
        self.workers: list[tuple[Catalog, Host]] = []  # that the program under test has started
        self.callers = callers.Callers()
        self.runs: list[SimulatedRun] = []
        self._by_id: dict[str, SimulatedRun] = {}  # by run ID, and the newest one by workflow ID
        self._replaced: set[str] = set()  # run IDs of the children that have a stand-in
        self._failure: AssertionError | None = None  # of a message that an activity has sent
        self._numbers = count(1)
        self._entry_numbers = count()
        self._queue: list[tuple[datetime, int, float, int, SimulatedRun]] = []
        self._entries: dict[SimulatedRun, int] = {}  # number of the valid entry of each run in the queue
        self._permits: dict[str, set[SimulatedRun]] = defaultdict(set)  # by the key of the limit
        self._starts: dict[str, deque[datetime]] = defaultdict(deque)  # of the last minute
        self._waiting: dict[str, deque[SimulatedRun]] = defaultdict(deque)

    # Starts.

    def start(
        self,
        workflow: Workflow[..., Any],
        values: data.Arguments,
        options: StartOptions,
        workflow_id: str,
        **fields: Any,
    ) -> SimulatedRun:
        """Return the new workflow, or the live one that `if_running` uses. Raises ConflictError."""
        if (previous := self._by_id.get(workflow_id)) is not None:
            if not previous.end and options.if_running == "use":
                return previous
            id_rules.check(
                workflow_id, previous.run_id, previous.status, options.if_running, options.if_ended
            )
            if not previous.end:
                self.terminate(previous, cancellation(id_rules.REPLACED))
        fields.setdefault("run_id", str(RunKey(UUID(int=next(self._numbers)), 0)))
        return self._add(workflow=workflow, values=values, options=options, workflow_id=workflow_id, **fields)

    def _add(self, **fields: Any) -> SimulatedRun:
        assert len(self.runs) < STEPS, f"the test has started {STEPS} workflows"
        self.runs.append(run := SimulatedRun(created_at=self.now, **fields))
        self._by_id[run.run_id] = self._by_id[run.workflow_id] = run
        self._schedule(run)
        return run

    def begin_if_due(self, run: SimulatedRun) -> None:
        """Run the code of a new workflow until it waits, unless its delay or its limit holds it."""
        if run.started_at is None and run.due_at(self.now) == self.now:
            self._step(run)

    def _start_child(self, parent: SimulatedRun, request: Event) -> None:
        options = children.options_of(request.data)
        inherited = parent.options
        options = options.model_copy(
            update={
                "context": parent.execution.context | options.context,
                "labels": inherited.labels | options.labels,
            }
        )
        values = {name: request.data[name] for name in ("args", "kwargs")}
        workflow = self.catalog.workflow(request.data["name"])
        workflow_id = children.id_of(request.data, parent.workflow_id)
        fields: dict[str, Any] = {"parent": parent, "seq": request.seq, "is_held": True}
        run_id = own_run_id(parent.run_id, request.seq)
        try:
            if options.workflow_id is not None:
                child = self._by_id[run_id] = self.start(workflow, values, options, workflow_id, **fields)
            else:
                fields |= {"run_id": run_id, "workflow_id": workflow_id}
                child = self._add(workflow=workflow, values=values, options=options, **fields)
        except ConflictError as error:
            if request.data["awaited"]:
                self._arrive(
                    parent, Kind.CHILD_ENDED, request.seq, {"reason": error.code, "error": str(error)}
                )
            return
        parent.children[request.seq] = request, child
        if request.data["awaited"]:
            child.waiters.append((parent, request.seq))

    def find(self, workflow_id: str) -> SimulatedRun:
        """Return the run that an ID selects, as the API does. Raises NotFoundError."""
        root, *path = workflow_id.split("/")
        run = self._by_id.get(root)
        for name in path:
            requests = [*reversed(run.children.values())] if run else []
            named = [child for request, child in requests if request.data.get("id") == name]
            run = next(
                iter(named or [child for request, child in requests if str(request.seq) == name]), None
            )
        if run is None:
            raise NotFoundError(f"workflow {workflow_id} not found")
        return run

    # Messages.

    def send(self, run: SimulatedRun, message: Event) -> None:
        """Deliver a message or a cancellation. Raises ConflictError, and AssertionError for an unknown signal."""
        if run.end:
            raise ConflictError(
                f"workflow {run.workflow_id} has ended", code="workflow_ended", fix="read its result"
            )
        if message.kind is Kind.SIGNAL and not run.execution.mailbox.knows_signal(
            name := message.data["name"]
        ):
            names = ", ".join(run.execution.mailbox.signals) or "none"
            raise AssertionError(
                f"workflow {run.workflow.name} has no signal {name}; its signals so far: {names}"
            )
        run.messages.append(message)
        if run.started_at is None and message.kind is Kind.CANCEL:
            self.terminate(run, message.data["reason"])
        elif run.retry_at is not None:  # a message ends the backoff
            self._follow(run, run.begin_again(self.now, [message]))
        elif run.started_at is not None:
            self._follow(run, run.receive([message], self.now))

    def terminate(self, run: SimulatedRun, error: str) -> None:
        """End a workflow without running its code. Raises ConflictError `run_final`."""
        if run.end:
            raise ConflictError(f"{run.run_id} is {run.status}", code="run_final", fix="read its result")
        run.end = Event(kind=Kind.CANCELLED, at=self.now, data={"error": error})
        self._follow(run, ())

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Send a workflow's signal. Raises PermanentError if the receiver is unknown or has ended."""
        if not self._forward(workflow_id, Kind.SIGNAL, {"name": name, "args": args, "kwargs": kwargs}):
            NoMessenger().signal(workflow_id, name, args, kwargs)

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Send a workflow's request to cancel. Raises as `signal`."""
        if not self._forward(workflow_id, Kind.CANCEL, {"reason": cancellation(reason)}):
            NoMessenger().cancel(workflow_id, reason)

    def has_started(self, run_id: str) -> bool:
        """Return whether a child has its ID, or a stand-in replaces it."""
        return run_id in self._by_id or run_id in self._replaced

    def _forward(self, workflow_id: str, kind: Kind, values: dict[str, Any]) -> bool:
        """Send a message of a workflow; return False if the receiver is unknown. A stand-in ignores messages."""
        try:
            with self.callers.inside():
                if workflow_id not in self._replaced:
                    self.send(self.find(workflow_id), Event(kind=kind, at=self.now, data=from_json(values)))
        except NotFoundError:
            return False
        except ConflictError as error:
            raise PermanentError(str(error)) from None
        except AssertionError as error:  # the activity would take it for its own failure
            self._failure = error
        return True

    # Time.

    def advance(
        self, until: datetime | None, is_over: Callable[[], bool] = lambda: False, *, keeps_time: bool = False
    ) -> None:
        """Take the steps in the order of their times, until that time or the condition. Raises AssertionError.

        With `keeps_time`, the clock stays at the last step.
        """
        steps: Counter[SimulatedRun] = Counter()
        while not (is_over() or callers.is_cancelled()):
            run = self._next_run(self.now)
            # No time passes while an activity runs.
            if run is None and (until is None or until > self.now) and self.callers.wait_for_other_caller():
                continue
            if (run := run or self._next_run(until)) is None:
                self.now = self.now if keeps_time or until is None else max(self.now, until)
                return
            steps[run] += 1
            assert steps[run] <= STEPS, f"the workflow has not ended after {STEPS} steps: wait with a timeout"
            self._step(run)

    def _schedule(self, run: SimulatedRun, at: datetime | None = None) -> None:
        self._entries[run] = number = next(self._entry_numbers)
        if (at := at or run.due_at(self.now)) is not None:
            rank = self._order.random() if self._order and run.parent else 0.0
            heapq.heappush(self._queue, (max(at, self.now), -run.depth, rank, number, run))

    def _next_run(self, until: datetime | None) -> SimulatedRun | None:
        """Remove the next step from the queue, and set the clock to its time."""
        while self._queue and (until is None or self._queue[0][0] <= until):
            at, _, _, number, run = heapq.heappop(self._queue)
            if self._entries[run] == number and not run.is_in_step:
                self.now = max(self.now, at)
                return run
        return None

    def _step(self, run: SimulatedRun) -> None:
        events: list[Event] = []
        run.is_in_step = True
        try:
            if run.started_at is None:
                if not self._take_permit(run):
                    return
                events = run.begin(self.now)
            elif run.retry_at is not None:
                events = run.begin_again(self.now)
            elif run.requested and not any(
                event.kind is Kind.CHILD_ENDED and event.at <= self.now for event in run.upcoming
            ):
                place = self._order.randrange(len(run.requested)) if self._order else 0
                events = self._execute(run, run.requested.pop(place))
            else:
                due = [event for event in run.upcoming if event.at <= self.now]
                run.upcoming = [event for event in run.upcoming if event.at > self.now]
                events = run.receive([*due, *run.execution.due(self.now)], self.now)
        finally:
            run.is_in_step = False
        self._follow(run, events)
        if (failure := self._failure) is not None:
            self._failure = None
            raise failure

    # Concurrency limits.

    def _take_permit(self, run: SimulatedRun) -> bool:
        """Return whether a workflow may begin; if not, it is scheduled again when its limit has room."""
        if (key := run.limit_key) is None or (limit := run.options.concurrency) is None:
            return True
        starts = self._starts[key]
        while starts and self.now - starts[0] >= _RATE_PERIOD:
            starts.popleft()
        if len(self._permits[key]) >= (limit.max or inf):
            run.is_held = True
            self._waiting[key].append(run)
            self._schedule(run)
        elif len(starts) >= (limit.per_minute or inf):
            self._schedule(run, starts[0] + _RATE_PERIOD)
        else:
            self._permits[key].add(run)
            starts.append(self.now)
            return True
        return False

    def _release_permit(self, run: SimulatedRun) -> None:
        if (key := run.limit_key) is None or run not in self._permits[key]:
            return
        self._permits[key].remove(run)
        while self._waiting[key]:
            if not (first := self._waiting[key].popleft()).end:
                self._release(first)
                return

    def _release(self, run: SimulatedRun) -> None:
        run.is_held = False
        self._schedule(run)

    # Decisions.

    def _follow(self, run: SimulatedRun, events: Sequence[Event]) -> None:
        """Act on the new events of a workflow, and on its end."""
        for event in events:
            if event.kind in REQUESTS:
                run.requested.append(event)
                if event.kind is Kind.CHILD_WANTED and event.data["name"] in self._stand_ins:
                    self._replaced.add(own_run_id(run.run_id, event.seq))
                elif event.kind is Kind.CHILD_WANTED:
                    self._start_child(run, event)
            elif event.kind is Kind.DROPPED:
                self._drop(run, event)
        if run.end or run.retry_at:
            self._end_attempt(run)
        self._schedule(run)

    def _end_attempt(self, run: SimulatedRun) -> None:
        for request in run.requested:
            if request.kind is Kind.CHILD_WANTED and not request.data["awaited"]:
                self._execute(run, request)
        run.requested = []
        run.upcoming = []
        for seq in run.children:
            self._end_child(run, seq, PARENT_ENDED if run.end else GIVEN_UP)
        if (end := run.end) is not None:
            self._release_permit(run)
            waiters = run.waiters
            run.waiters = []
            for parent, seq in waiters:
                self._arrive(parent, Kind.CHILD_ENDED, seq, outcome_of(end.data) | reason_of(end))

    def _drop(self, run: SimulatedRun, dropped: Event) -> None:
        seq = dropped.seq
        waits = dropped.data.get("waits")
        run.requested = [event for event in run.requested if event.seq != seq]
        if dropped.data.get("unlessStarted"):
            if not any(event.seq == seq for event in run.upcoming):
                failure = {"reason": "schedule_to_start", "error": "no worker started it in time"}
                self._arrive(run, Kind.ACTIVITY_ENDED, seq, failure)
            return
        run.upcoming = [event for event in run.upcoming if event.seq != seq]
        if not (seq in run.children and self._end_child(run, seq, STOPPED if waits else GIVEN_UP)) and waits:
            kind = Kind.CHILD_ENDED if waits == "child" else Kind.ACTIVITY_ENDED
            self._arrive(run, kind, seq, {"reason": "cancelled", "error": STOPPED})

    def _end_child(self, parent: SimulatedRun, seq: int, reason: str) -> bool:
        """End a child that its parent no longer needs; return whether the parent will receive its end."""
        request, child = parent.children[seq]
        is_own = (child.parent, child.seq) == (parent, seq)
        if child.end:
            return False
        if not (is_own and reason == STOPPED) and (parent, seq) in child.waiters:
            child.waiters.remove((parent, seq))
        if is_own and (reason == STOPPED or request.data["onParentEnd"] == "cancel"):
            self.send(child, Event(kind=Kind.CANCEL, at=self.now, data={"reason": reason}))
        elif is_own and request.data["onParentEnd"] == "terminate":
            self.terminate(child, reason)
        elif is_own and child.started_at is None and child not in self._waiting[child.limit_key or ""]:
            self._release(child)
        return is_own and reason == STOPPED

    def _execute(self, run: SimulatedRun, request: Event) -> list[Event]:
        """Execute an activity or let a child begin; return the workflow's new events if that takes no time."""
        stand_in = stand_ins.find_stand_in(self._stand_ins, request)
        if stand_in is stand_ins.no_worker:
            return []
        if request.kind is Kind.ACTIVITY_WANTED:
            name = request.data["name"]
            catalog, host = next(
                (worker for worker in self.workers if worker[0].has_activity(name)), (self.catalog, None)
            )
            if stand_in is None and catalog.is_listed and "task" not in request.data:
                stand_in = catalog.activity(name).function  # raises where the worker would be stuck
            kind = Kind.ACTIVITY_ENDED
            context = self._context(run, request)
            with self.callers.outside():
                took, outcome = stand_ins.execute(request.with_arguments(), stand_in, context, host)
        elif stand_in is not None and request.seq not in run.children:
            with self.callers.outside():
                kind, (took, outcome) = Kind.CHILD_ENDED, stand_ins.execute_child(request, stand_in)
        else:
            if request.seq in run.children and (child := run.children[request.seq][1]).parent is run:
                self._release(child)
            return []
        # The activity may have sent a message that has ended its workflow.
        if not request.data.get("awaited", True) or run.end or run.retry_at:
            return []
        end = Event(kind=kind, at=self.now + took, data=from_json({"seq": request.seq, **outcome}))
        run.upcoming += [end] if took else []
        return [] if took else run.receive([end], self.now)

    def _context(self, run: SimulatedRun, request: Event) -> ActivityContext:
        info = ActivityInfo(
            run_id=own_run_id(run.run_id, request.seq),
            attempt=1,
            name=request.data["name"],
            workflow_id=run.workflow_id,
            context=dict(run.execution.context),
        )

        def emit(value: Any, size: int) -> None:
            run.stream.append(Emitted(self.now, value, running.get().info))

        child = own_run_id(run.run_id, request.data["child"]) if "child" in request.data else ""
        return ActivityContext(info, lambda details: None, self, emit=emit, child=child)

    def _arrive(self, run: SimulatedRun, kind: Kind, seq: int, outcome: dict[str, Any]) -> None:
        run.upcoming.append(Event(kind=kind, at=self.now, data=from_json({"seq": seq, **outcome})))
        self._schedule(run)

    def close(self) -> None:
        """End all workflows, and discard their waiting code."""
        for run in self.runs:
            run.end = run.end or Event(kind=Kind.CANCELLED, at=self.now, data={"error": "the test has ended"})
            run.execution.close()
        self._queue.clear()


def cancellation(reason: str | None) -> str:
    """Return the error of a workflow that a client has cancelled."""
    return f"cancelled on request: {reason}" if reason else "cancelled on request"


def reason_of(end: Event) -> dict[str, str]:
    """Return the reason of a run with this last event; empty after a success."""
    if end.kind is Kind.FAILED:
        return {"reason": "permanent" if end.data.get("permanent") else "raised"}
    return {"reason": "cancelled"} if end.kind is Kind.CANCELLED else {}
