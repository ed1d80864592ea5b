"""Replay all live workflows of a team against the local code, and move those that fit to its release."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import quote

from tocsin.errors import TocsinError
from tocsin.model.status import FINAL
from tocsin.workflows import definitions
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history import Kind
from tocsin.workflows.sources import changed_modules
from tocsin_cli.client import Client
from tocsin_cli.failures import usage
from tocsin_cli.terminal import Progress
from tocsin_cli.workflow_code import decrypted, read_events, replay_chapter

Item = dict[str, Any]
PAGE_SIZE = 200
MOVE_ROUNDS = 5  # a workflow that continues between its replay and its move is replayed again
_BUSY = "it fits, but a worker was executing it at each attempt to move it. Repeat the command."
_PARTICULARS = re.compile(r"(?<=event )\d+|(?<=value now differs).*", re.DOTALL)


@dataclass
class Check:
    """Replay of the workflows whose function matches one of the `patterns`."""

    client: Client
    patterns: Sequence[str]
    target: str | None  # release to move to
    checked: int = 0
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
            if changed := changed_modules(release["sources"]):
                raise usage(
                    f"release {self.target} has other code in {', '.join(changed)}",
                    "run this command with the code of that release",
                )
        for page in self._pages():
            selected = [
                item for item in page if any(fnmatchcase(_function(item), text) for text in self.patterns)
            ]
            self.checked += len(selected)
            fitting = [item for item in selected if self._fits(item, has_more=item["hasMore"])]
            if self.target:
                self._move([item for item in fitting if item["release"] != self.target])
        return [
            {"workflow": function, "cause": items[0]["cause"], "count": len(items), "workflows": items}
            for (function, _), items in sorted(self._misfits.items(), key=lambda group: -len(group[1]))
        ]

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
            return self._reject(
                item, "the modules lack this workflow. Add its module, or select others with --function."
            )
        if self.target and item["pool"] not in self._pools:
            return self._reject(item, f"release {self.target} has no worker in the pool {item['pool']}.")
        events = item["events"]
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
        summary = {name: item[name] for name in ("workflowId", "runId", "release")} | {"cause": cause}
        self._misfits[_function(item), _PARTICULARS.sub("", cause)].append(summary)
        return False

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


def _function(item: Item) -> str:
    return str((item["events"] and item["events"][0]["data"].get("name")) or item["workflow"])
