"""Importing, checking and replaying of workflow code on this machine."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from tocsin.errors import InvalidError
from tocsin.workflows import definitions, loading
from tocsin.workflows.checks import Unsafe, check, unresolved_annotations
from tocsin.workflows.errors import DeterminismError, OutsideError
from tocsin.workflows.execution import Execution
from tocsin.workflows.history import Event, Kind
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.workflow_arguments import add_working_directory


def import_modules(names: Iterable[str]) -> None:
    """Import modules, also from the working directory. Raises Failure (2) if an import fails."""
    add_working_directory()
    try:
        loading.import_modules(names)
    except InvalidError as error:
        raise usage(error.problems[0].detail, error.problems[0].fix) from None


def find_unsafe_code() -> list[Unsafe | str]:
    """Return the nondeterministic code in all registered workflows, and annotations that cannot be resolved."""
    findings = (finding for workflow in definitions.workflows.values() for finding in check(workflow))
    return [*findings, *unresolved_annotations()]


def replay_events(events: list[dict[str, Any]]) -> str:
    """Replay a history and return the name of its workflow. Raises Failure if the code is not compatible."""
    if not events or not all(
        isinstance(event, dict) and {"kind", "at", "data", "number"} <= event.keys() for event in events
    ):
        raise usage("this is not a workflow history", "use the output of `tocsin workflow history -o jsonl`")
    chapter_starts = [index for index, event in enumerate(events) if event["kind"] == Kind.CONTINUED.value]
    chapter = events[chapter_starts[-1] if chapter_starts else 0 :]
    name = str(chapter[0]["data"].get("name"))
    try:
        execution = Execution(definitions.find(definitions.workflows, name), "")
        execution.events = chapter[0]["number"] - 1
        execution.replay(
            Event(kind=Kind(event["kind"]), at=datetime.fromisoformat(event["at"]), data=event["data"])
            for event in chapter
        )
    except DeterminismError as error:
        raise Failure(
            str(error),
            exit_code=ExitCode.NO,
            code="not_deterministic",
            where=f"event {error.place}",
            fix="keep the old code for workflows that started with it: if workflow.patched(…)",
        ) from None
    except OutsideError as error:
        raise usage(str(error), "pass its module with --module") from None
    return name
