"""Workflows in memory whose history passes between workers as PostgreSQL returns it."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from tocsin.store.shards.arrays import to_text
from tocsin.workflows.definitions import Workflow, activities
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import describe
from tocsin.workflows.history.events import ENDINGS, Event, Kind
from tocsin.workflows.testing import START
from tocsin.workflows.values import data, exact_json

RUN = "run_" + "0" * 46


def stored(event: Event) -> Event:
    """Return the event as a jsonb column returns it: keys in another order, numbers without exponents, no NUL."""
    kept = json.loads(
        to_text(exact_json.with_text(event.data)),
        parse_float=lambda text: json.loads(format(Decimal(text) + 0, "f")),
        object_pairs_hook=lambda pairs: dict(sorted(pairs, key=lambda pair: (len(pair[0]), pair[0]))),
    )
    return Event(kind=event.kind, at=event.at, data=exact_json.from_text(kept))


def taken_over(workflow: Workflow[..., Any], history: Sequence[Event], run_id: str = RUN) -> Execution:
    """Restore the workflow from its last chapter, as another worker does. Raises DeterminismError."""
    first = max((place for place, event in enumerate(history) if event.kind is Kind.CONTINUED), default=0)
    execution = Execution(workflow, run_id)
    execution.events, execution.began, execution.began_before = first, first + 1, first + 1
    if history:
        execution.replay(history[first:])
    return execution


class HandedOver:
    """Workflow that another worker takes over after each of its inputs."""

    def __init__(self, workflow: Workflow[..., Any], *args: Any, signals: Sequence[Event] = ()) -> None:
        """Start the workflow; `signals` arrived before any worker claimed it."""
        self.workflow, self.now = workflow, START
        self.history: list[Event] = []
        self.execution = taken_over(workflow, [])
        values = {"name": workflow.name, "args": data.to_json(args), "kwargs": {}, "seed": RUN}
        self.give(Event(kind=Kind.STARTED, at=START, data=values), *signals)

    @property
    def ended(self) -> bool:
        """Whether the workflow has ended."""
        return self.history[-1].kind in ENDINGS

    def give(self, *inputs: Event) -> None:
        """Answer inputs, store the answer, and take the workflow over. Raises DeterminismError."""
        self.history += map(stored, self.execution.answer(inputs))
        self.execution.close()
        self.execution = taken_over(self.workflow, self.history)

    def message(self, kind: Kind, name: str, *args: Any) -> Event:
        """Return a signal or an update."""
        values = {"name": name, "args": data.to_json(args), "kwargs": {}, "id": str(len(self.history))}
        return Event(kind=kind, at=self.now, data=values)

    def signal(self, name: str, *args: Any) -> None:
        """Send a signal."""
        self.give(self.message(Kind.SIGNAL, name, *args))

    def update(self, name: str, *args: Any) -> dict[str, Any]:
        """Send an update, continue until it is answered, and return the answer."""
        update = self.message(Kind.UPDATE, name, *args)
        self.give(update)
        while True:
            for event in self.history:
                if event.kind is Kind.UPDATED and event.data["id"] == update.data["id"]:
                    return event.data
            self.go_on()

    def query(self, name: str, *args: Any) -> Any:
        """Return the result of a query on the worker that also handles the next input."""
        return self.execution.query(name, {"args": args, "kwargs": {}})

    def go_on(self) -> None:
        """Complete the oldest pending activity, or fire the next timer."""
        if self.execution.pending:
            requested = self.wanted(self.execution.pending[0].seq)
            ended = {"seq": requested.seq, **_executed(requested)}
            self.now += timedelta(milliseconds=1)
            self.give(Event(kind=Kind.ACTIVITY_ENDED, at=self.now, data=ended))
            return
        assert self.execution.wakes_at is not None, "the workflow waits forever"
        self.pass_time(self.execution.wakes_at)

    def wanted(self, seq: int) -> Event:
        """Return an activity's original request, with the arguments that the executing worker received."""
        return next(e for e in self.history if e.kind is Kind.ACTIVITY_WANTED and e.seq == seq)

    def pass_time(self, until: datetime) -> None:
        """Let the timers fire that are due until then."""
        self.now = max(self.now, until)
        self.give(*self.execution.due(self.now))

    def result(self) -> Any:
        """Continue until the workflow ends, and return its result or error."""
        while not self.ended:
            self.go_on()
        last = self.history[-1].data
        return last["result"] if "result" in last else last["error"]


def _executed(requested: Event) -> dict[str, Any]:
    function = activities[requested.data["name"]].function
    try:
        return {"result": data.to_json(function(*requested.data["args"], **requested.data["kwargs"]))}
    except Exception as error:
        return {"reason": "raised", "error": describe(error)}
