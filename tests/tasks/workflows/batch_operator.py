"""Operator of a program of `batch_programs`, who runs the commands that `tocsin workflow reset` prints."""

from __future__ import annotations

import json
import random
import re
import shlex
from collections import Counter
from dataclasses import dataclass, field

from tests.support.command_line import tocsin
from tests.support.workflows import Incidents
from workflows.batch_programs import Batch, add_numbers, generate, shorten_uuids

MAX_RESETS = 3
MODULE = "workflows.batch_programs"
_ONE_ATTEMPT = {"wire", "archive"}
_COMMAND = re.compile(r"(?:run|with): tocsin (workflow reset .*)")


@dataclass
class _Consent:
    """Functions that the operator has named, and those that a command has announced."""

    named: set[str] = field(default_factory=set)
    announced: set[str] = field(default_factory=set)

    def allows(self, function: str) -> bool:
        if function in ("pay", "wire") and "payment" in self.named:  # the child that makes these calls
            return True
        return function in self.named or (function in self.announced and function not in _ONE_ATTEMPT)


class Operator:
    """Operator who trusts every printed command. `env` selects the API and the release of the command line."""

    def __init__(self, incidents: Incidents, seed: int, **env: str) -> None:
        self.tag, self._chance = f"batch{seed}", random.Random(seed)
        self.batches = generate(self._chance)
        self.ending = self._chance.choice(("group", "group", "first", "own"))
        add_numbers(self.batches, self._chance)
        shorten_uuids(self.batches, random.Random(f"short {seed}"))
        self.ledger = incidents.ledger(self.tag)
        self.log: list[str] = []
        self.counts: Counter[str] = Counter()
        self.env = {"TOCSIN_API_URL": str(incidents.platform.client.base_url), **env}
        self._incidents, self._consent = incidents, _Consent()
        self._sent: list[str] = []
        self._end: dict = {}
        self._earlier_counts: Counter[tuple[str, ...]] = Counter()
        self._is_upgraded = False

    def let_fail(self) -> None:
        """Start the program, and end the outage after its failure."""
        arguments = [self.tag, self.batches, self.ending]
        self._incidents.post("", workflow=f"{MODULE}.program", id=self.tag, args=arguments)
        self._send_signal()
        self._wait()
        assert self._end["status"] == "failed", self._end
        self.ledger.fix()

    def repair(self, max_resets: int = MAX_RESETS) -> None:
        """Reset the workflow until it succeeds."""
        command, resets = f"workflow reset {self.tag}", 0
        while self._end["status"] == "failed" and resets < max_resets:
            code, _, output = tocsin(*shlex.split(command), **self.env)
            self.log += [f"$ {command}", output]
            self._note_consent(command, output)
            self._send_signal()
            self._wait()
            assert code == 0 or self._end["status"] == "failed", output
            has_failed = self._end["status"] == "failed"
            is_seen = not has_failed or code == 1 or "PYTHONPATH" in self.env
            # On a busy machine the command does not see the end, so its advice is incomplete.
            resets += is_seen
            self.counts.update(reset=1, stop="repair stopped" in (self._end["error"] or ""))
            commands = _COMMAND.findall(
                f"{self._end['error']}\n{output}" if is_seen else f"{output}\n{self._end['error']}"
            )
            command = commands[-1] if commands else f"workflow reset {self.tag}"

    def upgrade(self) -> None:
        """Continue with this release, which is not blamed for what the previous one has repeated."""
        self.env = {"TOCSIN_API_URL": str(self._incidents.platform.client.base_url)}
        self._earlier_counts = self._effect_counts()
        self._is_upgraded = True
        self._wait(is_stop_final=False)

    def _effect_counts(self) -> Counter[tuple[str, ...]]:
        return Counter(tuple(line.split()[1:3]) for line in self.ledger.lines())

    def _note_consent(self, command: str, output: str) -> None:
        self._consent.named.update(re.findall(rf"--repeat {MODULE}\.(\w+)", command))
        if "--repeat-failed" in command:
            announcement = output.partition(f"reset {self.tag}")[0]
            self._consent.announced.update(re.findall(rf"^  {MODULE}\.(\w+)", announcement, re.MULTILINE))

    def _send_signal(self) -> None:
        name = f"m{len(self._sent)}"
        if "code" not in self._incidents.post(f"/{self.tag}/signal", name="note", args=[name]):
            self._sent.append(name)

    def _wait(self, *, is_stop_final: bool = True) -> None:
        """Wait for the end. Release 0.6.0 reports some stops in a run that stays live."""
        client = self._incidents.platform.client
        for _ in range(20):
            self._end = client.get(f"/workflows/{self.tag}?waitSec=5").raise_for_status().json()
            if self._end["finishedAt"] or (is_stop_final and "no longer calls" in (self._end["error"] or "")):
                return
            if is_stop_final and "PYTHONPATH" in self.env:
                children = client.get("/workflows", params={"parent": self.tag}).raise_for_status().text
                if "no longer calls" in children:
                    self._end["error"] = "its child no longer calls a finished activity"
                    return
        raise AssertionError(f"the workflow has not ended: {self._end}")

    def violations(self) -> list[str]:
        """Return the broken rules; call when the detached children have ended."""
        batches = [Batch(**fields) for fields in self.batches]
        effects = [line.split()[1:] for line in self.ledger.lines()]
        counts = self._effect_counts()
        problems = [
            f"repeated: {function} {work}"
            for (function, work), count in counts.items()
            if count > max(1, self._earlier_counts[function, work]) and not self._consent.allows(function)
        ]
        self.counts.update(effect=len(effects), allowed_repetition=len(effects) - len(counts))
        if self._end["status"] != "succeeded":
            return [*problems, f"unfinished: {self._end['error']}"]
        problems += [
            f"lost: {work}" for batch in batches for work in batch.work - {work for _, work in counts}
        ]
        if (received := json.loads(self._end["output"]["text"])) != self._sent:
            problems.append(f"messages: {received} instead of {self._sent}")
        if self._is_upgraded:  # the calls in old scripts have no times
            return problems
        if self.counts["stop"] and not any(batch.may_change_arguments for batch in batches):
            problems.append("needless stop")
        paid = {f"{work} {reference}".lower() for _, work, _, reference in effects}
        published = set(map(str.lower, self._incidents.ledger(f"{self.tag}-published").lines()))
        problems += [f"published, but never paid: {line}" for line in published - paid]
        uuids = {(reference, work) for _, work, _, reference in effects if reference.startswith("uuid")}
        if len(dict(uuids)) < len(uuids):
            problems.append("two items have one UUID")
        return problems
