"""Importing, checking and replaying of workflow code on this machine."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import closing
from datetime import datetime
from itertools import pairwise
from typing import Any

from tocsin.errors import InvalidError
from tocsin.workflows import definitions
from tocsin.workflows.codec import each
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import DeterminismError, OutsideError
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.team_code import loading
from tocsin.workflows.team_code.checks import Unsafe, check, unresolved_annotations
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.workflow_arguments import add_working_directory, codec

_PAGE_SIZE = 1000


def import_modules(names: Iterable[str]) -> None:
    """Import modules, also from the working directory. Raises Failure (2) if an import fails."""
    add_working_directory()
    try:
        loading.import_modules(names)
    except InvalidError as error:
        raise usage(error.problems[0].detail, error.problems[0].fix) from None


def find_unsafe_code() -> list[Unsafe | str]:
    """Return the nondeterministic code in all registered workflows, and annotations that cannot be resolved."""
    workflows = list(definitions.workflows.values())  # the check may import further workflows
    findings = (finding for workflow in workflows for finding in check(workflow))
    return [*findings, *unresolved_annotations()]


def replay_events(events: list[dict[str, Any]]) -> str:
    """Replay a history and return the name of its workflow. Raises Failure if the code is not compatible."""
    if not events or not all(
        isinstance(event, dict) and {"kind", "at", "data", "number"} <= event.keys() for event in events
    ):
        raise usage("this is not a workflow history", "use the output of `tocsin workflow history -o jsonl`")
    try:
        return replay_chapter(events)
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


def replay_chapter(events: list[dict[str, Any]]) -> str:
    """Replay the last chapter and return the name of its workflow. Raises DeterminismError, OutsideError."""
    chapter_starts = [index for index, event in enumerate(events) if event["kind"] == Kind.CONTINUED.value]
    chapter = events[chapter_starts[-1] if chapter_starts else 0 :]
    name = str(chapter[0]["data"].get("name"))
    with closing(Execution(definitions.find(definitions.workflows, name), "")) as execution:
        execution.events = chapter[0]["number"] - 1
        execution.replay(
            Event(kind=Kind(event["kind"]), at=datetime.fromisoformat(event["at"]), data=event["data"])
            for event in chapter
        )
    return name


def read_events(client: Client, path: str, first: Iterable[dict[str, Any]] = ()) -> list[dict[str, Any]]:
    """Return the history at `path`, of which the `first` events are known."""
    events = list(first)
    while True:
        page = client.get(path, after=events[-1]["number"] if events else 0, limit=_PAGE_SIZE)["items"]
        events += page
        if len(page) < _PAGE_SIZE:
            return events


def decrypted(events: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return events with the values that the local codec opens."""
    values = codec()
    return [{**event, "data": each(event["data"], values.open)} for event in events]


def use_hash_seed_of_workers(group: str, command: str) -> None:
    """Restart the process if it is this command, so that sets have the order that they had on the workers."""
    from tocsin_tasks.workflows import hash_seed

    if (group, command) in pairwise(sys.orig_argv):
        hash_seed.share()
