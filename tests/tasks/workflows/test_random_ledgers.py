"""Random programs on real workers, with messages, pauses, cancellations and resets at random points.

No effect happens twice, none begins after a cancellation or during a pause, and none is lost. `LEDGER_SEEDS=7,12`
repeats single programs; the timing of a run is not repeatable.
"""

from __future__ import annotations

import os
import random
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.patience import PATIENCE
from tests.support.workflows import Incidents
from workflows.ledger_programs import EFFECTS, generate, walk

MAX_RESETS = 8


class Driver:
    """User of one program."""

    def __init__(self, incidents: Incidents, seed: int) -> None:
        self.chance, self.tag, self._incidents = random.Random(seed), f"p{seed}", incidents
        self.is_cancelled = self.chance.random() < 0.25
        self.program = generate(self.chance, may_fail=not self.is_cancelled)
        self.ledger = incidents.ledger(self.tag)
        self.sent: list[str] = []
        self.actions: Counter[str] = Counter()
        self.end: dict[str, Any] = {}

    def drive(self) -> None:
        arguments = [self.tag, self.program, []]
        self._request("", workflow="workflows.ledger_programs.program", id=self.tag, args=arguments)
        for number in range(self.chance.randint(0, 4)):
            self._let_it_work()
            self._act(self.chance.choice(("signal", "update", "pause", "reset")), f"m{number}")
        self._let_it_work()
        if self.is_cancelled:
            self._request("/cancel")
            self.ledger.add("cancelled")
        else:
            self._act("signal", "end")
        while (status := self._wait()) == "failed" and self.actions["repair"] < MAX_RESETS:
            self._repair()
        assert status == ("cancelled" if self.is_cancelled else "succeeded"), self.end["error"]

    def _let_it_work(self) -> None:
        threading.Event().wait(
            self.chance.choice((0, 0.02, 0.1, 0.3))
        )  # chooses a random point, and waits for nothing

    def _act(self, action: str, name: str) -> None:
        self.actions[action] += 1
        if action == "reset":
            self._request("/reset")
        elif action == "pause":
            if "code" not in self._request("/pause"):
                self.ledger.add("paused")
                self._let_it_work()
                self.ledger.add("resumed")
                self._request("/resume")
        else:
            while not self._send(action, name):
                assert self._wait() == "failed"
                assert self.actions["repair"] < MAX_RESETS, self.end["error"]
                self._repair()
            self.sent.append(name)

    def _send(self, kind: str, name: str) -> bool:
        """Send a message; return False if the workflow has failed first. An update is sent again with its ID."""
        if kind == "signal":
            return "code" not in self._request("/signal", name="note", args=[name])
        if "code" in (accepted := self._request("/update", name="deposit", args=[name], id=name)):
            return False
        reply = self._get(f"{accepted['runId']}/answers/{name}")
        assert reply.get("result") == name or reply.get("code") == "workflow_ended", reply
        return "code" not in reply

    def _repair(self) -> None:
        self.actions["repair"] += 1
        if self.chance.random() < 0.8 or self.actions["repair"] > 1:
            self._wait_for_children()
            is_second = self.ledger.is_fixed
            (self._incidents.ledger(f"{self.tag}-odd") if is_second else self.ledger).fix()
        assert "runId" in (new := self._request("/reset")), new

    def _wait_for_children(self) -> None:
        """Wait for the cleanup of cancelled children: one cached execution never changes its code."""
        condition = f"finished_at IS NULL AND own ->> 'onParentEnd' = 'cancel' AND own #>> '{{task,workflow,args,0}}' = '{self.tag}'"
        while self._incidents.count(condition):
            self._let_it_work()

    def _request(self, path: str, **body: Any) -> dict[str, Any]:
        url = f"/workflows/{self.tag}{path}" if path else "/workflows"
        while (response := self._incidents.platform.client.post(url, json=body)).status_code == 503:
            pass
        assert response.status_code < 300 or response.status_code == 409, response.text
        return dict(response.json())

    def _get(self, path: str) -> dict[str, Any]:
        for _ in range(int(PATIENCE / 20)):
            while (
                response := self._incidents.platform.client.get(f"/workflows/{path}?waitSec=20")
            ).status_code == 503:
                pass
            body = dict(response.json())
            if body.get("come") or body.get("finishedAt") or "code" in body:
                return body
            error = self._incidents.platform.client.get(f"/workflows/{self.tag}").json().get("error") or ""
            assert "the repair stopped" not in error
            assert "does not match" not in error
        raise AssertionError(f"{path} has not ended")

    def _wait(self) -> str:
        self.end = self._get(self.tag)
        return str(self.end["status"])

    def violations(self) -> list[str]:
        """Return what the ledger must not contain, and what it lacks."""
        lines = [line.split() for line in self.ledger.lines()]
        statements = [statement for chapter in self.program for statement in walk(chapter)]
        keys: dict[str, list[str]] = defaultdict(list)
        problems, barred, is_barred = (
            [],
            set(),
            False,
        )  # effects that ended after a cancellation or in this pause
        for kind, *fields in lines:
            if kind == "effect":
                name, key, after = fields
                keys[name].append(key)
                problems += [f"{name} began after a cancellation or pause"] if after in barred else []
                barred |= {name} if is_barred and len(keys[name]) == 1 else set()
            elif kind == "changed":
                problems.append(f"the value of {fields[0]} changed")
            else:
                barred, is_barred = set(), kind != "resumed"
        once = {name for kind, name, *_ in statements if kind == "once"}
        may_repeat = self.actions["reset"] or self.actions["repair"]  # work in progress, with its key
        for name, used in keys.items():
            if len(set(used)) > 1 or (len(used) > 1 and (name in once or not may_repeat)):
                problems.append(f"{name} happened {len(used)} times")
        if len({used[0] for used in keys.values()}) < len(keys):
            problems.append("two effects have one key")
        if not self.is_cancelled:
            expected = {name for kind, name, *_ in statements if kind in (*EFFECTS, "finally")}
            problems += [f"{name} is lost" for name in expected if not keys.keys() & {name, f"{name}?"}]
            if (received := self.end["output"]["text"]) != str(self.sent).replace("'", '"'):
                problems.append(f"it received {received} instead of {self.sent}")
        return problems


def _wait_for_detached_children(incidents: Incidents) -> None:
    try:
        incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    except AssertionError:
        rows = incidents.platform.database.execute("SELECT to_jsonb(r) FROM runs r WHERE finished_at IS NULL")
        pytest.fail(f"runs have not ended: {rows.fetchall()}")


def check(incidents: Incidents, seeds: Iterable[int]) -> None:
    """Drive the programs concurrently on two workers, and check their ledgers."""
    for _ in range(2):
        incidents.worker(TOCSIN_WORKFLOWS="workflows.ledger_programs")
    drivers = [Driver(incidents, seed) for seed in seeds]
    with ThreadPoolExecutor(12) as pool:
        errors = [future.exception() for future in [pool.submit(driver.drive) for driver in drivers]]
    if not any(errors):
        _wait_for_detached_children(incidents)
    problems = {
        driver.tag: (violations, driver.program, driver.ledger.lines())
        for driver, error in zip(drivers, errors, strict=True)
        if (violations := [repr(error)] if error else driver.violations())
    }
    actions = sum((driver.actions + Counter(cancel=driver.is_cancelled) for driver in drivers), Counter())
    effects = sum(line.startswith("effect") for driver in drivers for line in driver.ledger.lines())
    print(f"\n{len(drivers)} programs, {effects} effects, {dict(actions)}, {len(problems)} with violations")
    if problems:
        pytest.fail("\n".join(f"{tag}: {problem}" for tag, problem in problems.items()))


@pytest.mark.slow
def test_no_effect_is_repeated_lost_or_begun_too_late(incidents: Incidents) -> None:
    chosen = os.environ.get("LEDGER_SEEDS")
    check(incidents, map(int, chosen.split(",")) if chosen else range(210))


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 5000, 500))
def test_five_thousand_programs(incidents: Incidents, first: int) -> None:
    check(incidents, range(first, first + 500))
