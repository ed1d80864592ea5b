"""Check the live workflows and the jobs of a team against the local code, and move the workflows that fit."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cache
from typing import Any
from urllib.parse import quote

from tocsin.errors import TocsinError
from tocsin.model.release import BUILT_IN, changed_modules
from tocsin.model.status import FINAL
from tocsin.model.tasks.time_variables import VARIABLE
from tocsin.workflows import definitions
from tocsin.workflows.codec import each
from tocsin.workflows.errors import DeterminismError, describe
from tocsin.workflows.history.events import Kind
from tocsin.workflows.team_code.sources import local_sources
from tocsin.workflows.values import data
from tocsin.workflows.values.parameter_forms import parameters_of
from tocsin_cli.client import Client
from tocsin_cli.failures import usage
from tocsin_cli.terminal import Progress
from tocsin_cli.workflow_arguments import codec
from tocsin_cli.workflow_code import decrypted, read_events, replay_chapter

Item = dict[str, Any]
PAGE_SIZE = 200
MOVE_ROUNDS = 5  # a workflow that continues between its replay and its move is replayed again
_BUSY = "it fits, but a worker was executing it at each attempt to move it. Repeat the command."
_LACKS = "the modules lack this workflow. Add its module, or select others with --function."
_KEEP_FIELD = 'Keep the field, read it with an alias or a validator, or drop it with extra="ignore".'
_PARTICULARS = re.compile(r"(?<=event )\d+|(?<=value now differs).*|(?<=, not ).*", re.DOTALL)


@dataclass
class Check:
    """Replay of the workflows whose function matches one of the `patterns`."""

    client: Client
    patterns: Sequence[str]
    target: str | None  # release to move to
    checked: int = 0
    checked_jobs: int = 0
    moved: int = 0
    _misfits: dict[tuple[str, str], list[Item]] = field(default_factory=lambda: defaultdict(list))
    _pools: Sequence[str] = ()  # of the target

    def run(self) -> list[Item]:
        """Check and move; return the groups of workflows with the same problem, the largest first."""
        for pattern in sorted({*self.patterns} - {"*"}):
            if not any(fnmatchcase(name, pattern) for name in definitions.workflows):
                raise usage(
                    f"--function {pattern!r} matches no workflow of the modules",
                    "use full names, such as 'shop.orders.*'",
                )
        if self.target:
            release = self._send({})
            self._pools = release["pools"]
            if changed := changed_modules(local_sources(), release["sources"]):
                raise usage(
                    f"release {self.target} has other code in {', '.join(changed)}",
                    "run this command with the code of that release",
                )
        for page in self._pages():
            selected = [item for item in page if self._selects(_function(item))]
            self.checked += len(selected)
            fitting = [item for item in selected if self._fits(item, has_more=item["hasMore"])]
            if self.target:
                self._move([item for item in fitting if item["release"] != self.target])
        self._check_jobs()
        return [
            {"workflow": function, "cause": items[0]["cause"], "count": len(items), "workflows": items}
            for (function, _), items in sorted(self._misfits.items(), key=lambda group: -len(group[1]))
        ]

    def _selects(self, function: str) -> bool:
        return any(fnmatchcase(function, pattern) for pattern in self.patterns)

    def _check_jobs(self) -> None:
        for job in self.client.items("/jobs", None, kind="workflow"):
            task = job["task"]["workflow"]
            if self._selects(function := task["name"]) and not function.startswith(BUILT_IN):
                self.checked_jobs += 1
                if (
                    cause := _misfit(function, task, is_new=True)
                    if function in definitions.workflows
                    else _LACKS
                ):
                    item = {"workflowId": job["name"], "runId": None, "release": None, "job": job["name"]}
                    self._add_misfit(function, item, cause)

    def _pages(self) -> Iterator[list[Item]]:
        page = self.client.get("/workflow-histories", limit=PAGE_SIZE)
        progress = Progress(page["total"], "read")
        while True:
            yield page["items"]
            progress.add(len(page["items"]))
            if not page["nextCursor"]:
                break
            page = self.client.get("/workflow-histories", limit=PAGE_SIZE, cursor=page["nextCursor"])
        progress.close()

    def _fits(self, item: Item, *, has_more: bool) -> bool:
        if has_more:
            item["events"] = read_events(self.client, f"/workflows/{item['runId']}/history", item["events"])
        if _function(item) not in definitions.workflows:
            return self._reject(item, _LACKS)
        if self.target and item["pool"] not in self._pools:
            return self._reject(item, f"release {self.target} has no worker in the pool {item['pool']}.")
        events = item["events"]
        openings = [event["data"] for event in events if event["kind"] in (Kind.STARTED, Kind.CONTINUED)]
        values = openings[-1] if openings else item["arguments"]
        if values and (cause := _misfit(_function(item), values, is_new=len(events) < 2)):
            return self._reject(item, cause)
        try:
            # A failed workflow that waits for its next attempt starts over.
            if events and events[-1]["kind"] != Kind.FAILED:
                replay_chapter(decrypted(events))
        except DeterminismError as error:
            return self._reject(
                item, str(error).removeprefix("the workflow's code does not match its history: ")
            )
        except (TocsinError, RuntimeError) as error:
            return self._reject(item, str(error))
        return True

    def _reject(self, item: Item, cause: str) -> bool:
        summary = {name: item[name] for name in ("workflowId", "runId", "release")}
        self._add_misfit(_function(item), summary, cause)
        return False

    def _add_misfit(self, function: str, summary: Item, cause: str) -> None:
        self._misfits[function, _PARTICULARS.sub("", cause)].append(summary | {"cause": cause})

    def _move(self, items: list[Item]) -> None:
        for _ in range(MOVE_ROUNDS):
            if not items:
                return
            runs = {item["runId"]: item["events"][-1]["number"] if item["events"] else 0 for item in items}
            moved = set(self._send(runs)["moved"])
            self.moved += len(moved)
            live = [item for item in items if item["runId"] not in moved and not self._has_ended(item)]
            items = [item for item in live if self._fits(item, has_more=True)]
        for item in items:
            self._reject(item, _BUSY)

    def _has_ended(self, item: Item) -> bool:
        return self.client.get(f"/runs/{item['runId']}")["status"] in FINAL

    def _send(self, runs: dict[str, int]) -> Any:
        return self.client.post(f"/releases/{quote(str(self.target), safe='')}/workflows", {"runs": runs})


def _misfit(function: str, stored: Item, *, is_new: bool) -> str | None:
    """Return why the local code would refuse the arguments or lose a part.

    Only new arguments are validated here; a replay validates the others.
    """
    try:
        values = each({name: stored[name] for name in ("args", "kwargs") if name in stored}, codec().open)
    except TocsinError as error:
        return str(error)
    code = definitions.workflows[function].function
    if problem := _parameters(code).misfit(values):
        return f"{problem}. {_KEEP_FIELD}" if problem.endswith(" is unknown") else problem
    try:
        if is_new and not VARIABLE.search(str(values)):
            data.unpack(code, values)
    except Exception as error:  # also of the team's validators
        return describe(error)
    return None


_parameters = cache(parameters_of)


def _function(item: Item) -> str:
    return str((item["events"] and item["events"][0]["data"].get("name")) or item["workflow"])
