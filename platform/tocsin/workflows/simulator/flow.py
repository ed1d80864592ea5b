"""Workflow under test: one run of a `simulation`, with the methods that a test calls."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, overload
from uuid import UUID

from tocsin.ids import RunKey
from tocsin.workflows import messages
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.history.event_data import EventData, from_json
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.messages import Method
from tocsin.workflows.simulator.simulation import Simulation
from tocsin.workflows.simulator.stand_ins import YEARS, span
from tocsin.workflows.values import data

START = datetime(2026, 1, 1, tzinfo=UTC)
RUN_ID = str(RunKey(UUID(int=0), 0))


class UpdateError(AssertionError):
    """Error: an update was refused or failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Done[R]:
    """Ended workflow. `error` is None if it succeeded."""

    workflow: Workflow[..., R]
    history: tuple[Event, ...]
    took: timedelta  # duration in the workflow's own time
    stream: tuple[Any, ...] = ()  # emitted values as JSON, also those of failed attempts

    @property
    def result(self) -> Any:
        """Result as JSON, as commands and the API show it. Raises AssertionError if the workflow failed."""
        assert self.error is None, self.error
        return self.history[-1].data["result"]

    @property
    def value(self) -> R:
        """Result with the type of the function's annotation. Raises AssertionError if the workflow failed."""
        value: R = data.result_of(self.workflow.function, self.result)
        return value

    @property
    def error(self) -> str | None:
        """Text of the exception that ended the workflow, or the reason of its cancellation."""
        return self.history[-1].data.get("error")

    @property
    def cancelled(self) -> bool:
        """Whether the workflow ended by a cancellation."""
        return self.history[-1].kind is Kind.CANCELLED


class Flow[R]:
    """Workflow under test, created by `start`. Its time passes only in `advance` and `finish`."""

    def __init__(
        self,
        workflow: Workflow[..., R],
        values: data.Arguments,
        stand_ins: Mapping[str, Callable[..., Any]],
        order: random.Random | None,
        now: datetime = START,
        run_id: str = RUN_ID,
    ) -> None:
        """`values` are the arguments, and may have the `workflowId` and the `context` of the start."""
        self.now = self._began = now
        self._workflow = workflow
        self._simulation = Simulation(now, stand_ins, order)
        options = workflow.options.model_copy(
            update={"context": values.get("context") or workflow.options.context}
        )
        workflow_id = options.workflow_id or values.get("workflowId", run_id)
        self._run = self._simulation.start(workflow, values, options, workflow_id, run_id=run_id)
        self._simulation.begin_if_due(self._run)

    @property
    def history(self) -> list[Event]:
        """Events of the workflow so far."""
        return self._run.history

    @property
    def stream(self) -> list[Any]:
        """Emitted values as JSON, also those of failed attempts."""
        return [item.value for item in self._run.stream]

    @property
    def ended(self) -> bool:
        """Whether the workflow has ended."""
        return self._run.end is not None

    @property
    def result(self) -> Any:
        """Result as JSON. Raises AssertionError if the workflow failed or has not ended."""
        return self._done().result

    @property
    def value(self) -> R:
        """Result with the type of the function's annotation. Raises AssertionError if it failed or has not ended."""
        return self._done().value

    def advance(self, by: str | timedelta) -> None:
        """Let time pass: `flow.advance("2d")`. Timers and activities that end in this time do so in order."""
        self.now += span(by)
        self._simulation.advance(self.now)

    def finish(self) -> Done[R]:
        """Let time pass until the workflow ends. Raises AssertionError if it waits forever.

        Children that outlive it then continue, until they end or wait for a message.
        """
        if not self._wait_for(lambda: self.ended):
            run = self._run.innermost_awaited()
            lines = f" in {lines}" if (lines := run.waiting_lines()) else ""
            raise AssertionError(
                f"workflow {run.workflow.name} waits forever{lines}: send the signal or result that it needs"
            )
        self._simulation.advance(self.now + YEARS, keeps_time=True)
        return self._done()

    @overload
    def signal(self, name: str, /, *args: Any, **kwargs: Any) -> None: ...
    @overload
    def signal[**P](self, name: Method[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    def signal(self, name: Any = None, /, *args: Any, **kwargs: Any) -> None:
        """Send a signal. Raises AssertionError if its name occurs nowhere in the workflow's code."""
        self._message(Kind.SIGNAL, messages.pack(name or kwargs.pop("name"), args, kwargs))

    @overload
    def update(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def update[**P, T](self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def update(self, name: Any = None, /, *args: Any, **kwargs: Any) -> Any:
        """Send an update and return its result.

        Raises UpdateError if it is refused or fails, AssertionError if there is no response.
        """
        name = name or kwargs.pop("name")
        number, update = str(len(self.history)), messages.pack(name, args, kwargs)
        self._message(Kind.UPDATE, {**update, "id": number})

        def answer() -> EventData | None:
            answers = (event.data for event in self.history[int(number) :] if event.kind is Kind.UPDATED)
            return next((answer for answer in answers if answer["id"] == number), None)

        self._wait_for(lambda: self.ended or answer() is not None)
        if (outcome := answer()) is None:
            raise AssertionError(f"the workflow has not answered update {update['name']}")
        if "error" in outcome:
            raise UpdateError(outcome["error"])
        return messages.result_of(name, outcome["result"])

    @overload
    def query(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def query[**P, T](self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def query(self, name: Any = None, /, *args: Any, **kwargs: Any) -> Any:
        """Return the result of a query. Raises LookupError for an unknown name, and the function's errors.

        The query runs twice. AssertionError is raised if the results differ, because queries must not change the
        workflow.
        """
        name = name or kwargs.pop("name")
        query = messages.pack(name, args, kwargs)
        answer, again = (self._run.execution.query(query["name"], query) for _ in range(2))
        assert answer == again, (
            f"query {query['name']} changes the workflow: it returned {answer!r:.80}, then {again!r:.80}"
        )
        return messages.result_of(name, answer)

    def cancel(self, reason: str = "cancelled on request") -> None:
        """Request the cancellation of the workflow."""
        if not self.ended:
            self._message(Kind.CANCEL, {"reason": reason})

    def _done(self) -> Done[R]:
        assert self._run.end, f"workflow {self._workflow.name} has not ended: call finish()"
        return Done(
            workflow=self._workflow,
            history=tuple(self.history) or (self._run.end,),  # it may be cancelled during its delay
            took=self.now - self._began,
            stream=tuple(self.stream),
        )

    def _message(self, kind: Kind, values: dict[str, Any]) -> None:
        assert not self.ended, "the workflow has ended"
        self._simulation.send(self._run, Event(kind=kind, at=self.now, data=from_json(values)))

    def _wait_for(self, condition: Callable[[], bool]) -> bool:
        """Let time pass until the condition holds, or no workflow has a further step; return whether it holds."""
        self._simulation.advance(self.now + YEARS, condition, keeps_time=True)
        self.now = max(
            self.now, min(self._simulation.now, self._run.end.at) if self._run.end else self._simulation.now
        )
        return condition()
