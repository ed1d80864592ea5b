"""Test environment for workflows: no database, no broker, no waiting. A month of sleep takes no time.

    from tocsin.workflows.testing import replay, run, start

    def test_an_order() -> None:
        done = run(order, "order-1", activities={charge: lambda order, cents: "receipt"})
        assert done.result == "receipt"

    def test_an_approval() -> None:
        flow = start(approval, "order-1")
        flow.advance("2d")
        assert flow.query("status") == "reminded"
        flow.signal("decide", True)
        assert flow.finish().result == "approved"

    def test_new_code_fits_a_workflow_in_progress() -> None:
        replay(order, "tests/order-7.jsonl")  # written by `tocsin workflow history order-7 -o jsonl`

This also works in an `async def test_…`. Every few events the workflow's code is replayed from its
history and must take the same decisions, so code that depends on a clock or on random numbers fails in the test.
"""

from __future__ import annotations

import inspect
import json
import os
import random
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, overload

from tocsin.model.tasks.workflow_task import WorkflowTask
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.simulator.flow import RUN_ID
from tocsin.workflows.simulator.flow import START as START
from tocsin.workflows.simulator.flow import Done as Done
from tocsin.workflows.simulator.flow import Flow as Flow
from tocsin.workflows.simulator.flow import UpdateError as UpdateError
from tocsin.workflows.simulator.stand_ins import Slow as Slow
from tocsin.workflows.simulator.stand_ins import StandIns, by_name
from tocsin.workflows.simulator.stand_ins import no_worker as no_worker
from tocsin.workflows.team_code.checks import UnsafeWorkflowError, check
from tocsin.workflows.values import data


# Options cannot be combined with a ParamSpec. Each later overload requires one, so other calls are checked.
# fmt: off
@overload
def run[**P, R](workflow: Workflow[P, R], *args: P.args, **kwargs: P.kwargs) -> Done[R]: ...
@overload
def run[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None, order: Any = None,
    now: datetime = START, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Done[R]: ...
@overload
def run[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: random.Random | None,
    now: datetime = START, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Done[R]: ...
@overload
def run[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: Any = None,
    now: datetime, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Done[R]: ...
@overload
def run[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: Any = None,
    now: datetime = START, context: Mapping[str, str] | None, **kwargs: Any,
) -> Done[R]: ...
# fmt: on
def run(workflow: Workflow[..., Any], *args: Any, **kwargs: Any) -> Done[Any]:
    """Run a workflow to its end. The arguments are those of `start`.

    Raises AssertionError if the workflow waits forever, DeterminismError if its code decides differently in a replay.
    """
    return start(workflow, *args, **kwargs).finish()


# fmt: off
@overload
def start[**P, R](workflow: Workflow[P, R], *args: P.args, **kwargs: P.kwargs) -> Flow[R]: ...
@overload
def start[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None, order: Any = None,
    now: datetime = START, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Flow[R]: ...
@overload
def start[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: random.Random | None,
    now: datetime = START, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Flow[R]: ...
@overload
def start[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: Any = None,
    now: datetime, context: Mapping[str, str] | None = None, **kwargs: Any,
) -> Flow[R]: ...
@overload
def start[R](
    workflow: Workflow[..., R], *args: Any, activities: StandIns | None = None, order: Any = None,
    now: datetime = START, context: Mapping[str, str] | None, **kwargs: Any,
) -> Flow[R]: ...
# fmt: on
def start(workflow: Workflow[..., Any], *args: Any, **kwargs: Any) -> Flow[Any]:
    """Start a workflow. It runs until it first waits; `advance`, `finish` and messages continue it.

    - `activities`: functions that replace activities and child workflows, by the object or its name.
    - `order`: a `random.Random` that shuffles the order in which activities end.
    - `now`: the workflow's time at its start, with a time zone.
    - `context`: the context of its start. The workflow's ID is the name of its function.

    A keyword that the workflow's own function accepts is passed to the workflow. To use the option of the same name,
    pass the workflow's argument by position. Raises ValueError for stand-ins that replace nothing,
    UnsafeWorkflowError.
    """
    if unsafe := check(workflow):
        raise UnsafeWorkflowError(unsafe)
    options = {name: kwargs.pop(name) for name in _options_in(kwargs, workflow.function, len(args))}
    stand_ins = by_name(options.get("activities") or {})
    now = options.get("now") or START
    if now.tzinfo is None:
        raise ValueError(f"now={now!r} has no time zone: write datetime(…, tzinfo=UTC)")
    values = data.pack(workflow.function, args, kwargs)
    context = WorkflowTask(name=workflow.name, context=options.get("context") or {}).context
    values |= {"workflowId": workflow.function.__name__, "context": context}
    return Flow(workflow, values, stand_ins, options.get("order"), now)


def _options_in(kwargs: Mapping[str, Any], function: Callable[..., Any], positional: int) -> list[str]:
    """Return the keywords that are options of the test environment and not arguments of the workflow."""
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    by_position = [
        parameter
        for parameter in parameters
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD)
    ]
    accepted = {parameter.name for parameter in parameters} - {
        parameter.name for parameter in by_position[:positional]
    }
    takes_any = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters)
    stand_ins = kwargs.get("activities")
    order = kwargs.get("order")
    only_options = {  # values that cannot be arguments of a workflow
        "activities": isinstance(stand_ins, Mapping) and any(map(callable, stand_ins.values())),
        "order": isinstance(order, random.Random),
        "now": False,
        "context": False,
    }
    return [
        name
        for name, is_option in only_options.items()
        if name in kwargs and (is_option or not (name in accepted or takes_any))
    ]


def replay(workflow: Workflow[..., Any], history: str | os.PathLike[str] | Iterable[Event]) -> None:
    """Check that a workflow's code matches a history.

    The history is that of a test, or a file of `tocsin workflow history -o jsonl`. Raises DeterminismError with the
    first event that does not match, ValueError for a file without a history.
    """
    events = _read(Path(history)) if isinstance(history, str | os.PathLike) else list(history)
    chapters = [place for place, event in enumerate(events) if event.kind is Kind.CONTINUED]
    began = chapters[-1] if chapters else 0
    execution = Execution(workflow, RUN_ID)
    execution.events = began
    execution.replay(events[began:])
    execution.close()


def _read(path: Path) -> list[Event]:
    try:
        lines = [json.loads(line) for line in path.read_text().splitlines() if line.strip()]
        events = [
            Event(kind=Kind(line["kind"]), at=datetime.fromisoformat(line["at"]), data=line["data"])
            for line in lines
        ]
    except (ValueError, KeyError, TypeError) as error:
        raise ValueError(
            f"{path} is not a history: write one with `tocsin workflow history ID -o jsonl`"
        ) from error
    if not events:
        raise ValueError(f"{path} is empty: write a history with `tocsin workflow history ID -o jsonl`")
    return events
