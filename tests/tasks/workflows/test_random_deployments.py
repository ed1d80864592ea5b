"""Random programs while two releases replace each other, workers die at every boundary, and messages race the end.

Each accepted message is handled exactly once, each step commits at most once, a compensation sees every commit, and a
run follows one release's branch. `LEDGER_SEEDS=7,12` repeats single programs; the timing of a run is not repeatable.
"""

from __future__ import annotations

import json
import os
import random
import signal
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import httpx
import pytest

from tests.support import previous
from tests.support.application import Application
from tests.support.patience import PATIENCE
from tests.support.workflows import Shop
from tocsin.runtime.crash_points import POINTS
from workflows.release_programs import COMPENSATED, generate

MODULE = "workflows.release_programs"
BOUNDARIES = [name for name in POINTS if name.startswith(("step-", "activity-", "attempt-"))]
# Workers die after an amount of work, so a slow machine has no more deaths. With more users or earlier deaths, most
# workflows would be executed in isolation.
USERS, MAX_PASSES = 24, 100
OLD_WORKER_SECONDS = 10  # two workers of the first release cannot continue patched workflows


class Driver:
    """User of one program. `accepted` has the way in which each accepted message was sent."""

    def __init__(self, shop: Shop, seed: int) -> None:
        self._chance, self.tag, self._client = random.Random(seed), f"p{seed}", shop.platform.client
        self.program = generate(self._chance)
        self.accepted: dict[str, str] = {}
        self._runs: dict[str, str] = {}  # by the messages that they have accepted
        self._results: dict[str, Any] = {}

    def start(self) -> None:
        self._runs["start"] = self._start(self.program)["runId"]

    def wait(self) -> None:
        self._results = {run: self._result(run) for run in set(self._runs.values())}

    def drive(self) -> None:
        self.start()
        for number in range(self._chance.randint(1, 4)):
            # Chooses a random moment, and waits for nothing.
            threading.Event().wait(self._chance.choice((0, 0.02, 0.1, 0.3, 1)))
            way = self._chance.choice(("start", "start", "signal", "signal", "update", "remark", "workflow"))
            if run := self._send(way, f"m{number}"):
                self.accepted[f"m{number}"], self._runs[f"m{number}"] = way, run
        self.wait()

    def _start(self, program: Any, **fields: Any) -> dict[str, Any]:
        args = [{"tag": self.tag, "name": ""}, program, []]
        return self._post("", workflow=f"{MODULE}.entity", id=self.tag, args=args, **fields)

    def _send(self, way: str, name: str) -> str | None:
        """Send a message; return the run that has accepted it."""
        match way:
            case "start":
                return self._start([[]], ifRunning="use", signal={"name": "note", "args": [name]})["runId"]
            case "update":
                run = self._post(f"/{self.tag}/update", name="deposit", args=[name], id=name).get("runId")
                return run if run and self._get(f"{run}/answers/{name}").get("result") == name else None
            case "workflow":
                sender = self._post("", workflow=f"{MODULE}.sender", args=[self.tag, name])["runId"]
                run = self._read(self.tag).raise_for_status().json()["runId"]
                # A sender that dies after the signal may be refused when it repeats it.
                self.accepted[name] = "perhaps"
                return run if self._result(sender) else None
        signal = "remark" if way == "remark" else "note"
        return self._post(f"/{self.tag}/signal", name=signal, args=[name]).get("runId")

    def _post(self, path: str, **body: Any) -> dict[str, Any]:
        while (response := self._client.post(f"/workflows{path}", json=body)).status_code == 503:
            pass
        assert response.is_success or response.json()["code"] == "workflow_ended", response.text
        return dict(response.json())

    def _read(self, path: str) -> httpx.Response:
        while (response := self._client.get(f"/workflows/{path}")).status_code == 503:
            pass
        return response

    def _get(self, path: str) -> dict[str, Any]:
        for _ in range(int(PATIENCE / 20)):
            response = self._read(f"{path}?waitSec=20")
            if (body := response.json()).get("come") or body.get("finishedAt") or "code" in body:
                return dict(body)
        raise AssertionError(f"{path} has not ended: {body}")

    def _result(self, run: str) -> Any:
        end = self._get(run)
        assert end["status"] == "succeeded", end["error"]
        return json.loads(end["output"]["text"])

    def violations(self, rows: Counter[str]) -> list[str]:
        """Return the rows that the program's ledger lacks, and those that it must not have."""
        rows, problems = rows.copy(), []

        def expect(name: str, *allowed: int) -> int:
            if (number := rows.pop(name, 0)) not in allowed:
                problems.append(f"{name} was committed {number} times")
            return number

        for kind, name in (statement for chapter in self.program for statement in chapter):
            if kind in COMPENSATED:
                seen, missed = expect(f"{name}-undone-1", 0, 1), expect(f"{name}-undone-0", 0, 1)
                if expect(name, 0, 1) == missed or seen + missed > 1:
                    problems.append(f"the compensation of {name} is wrong")
            elif kind == "replaced":
                expect(f"{name}-new", 1 - expect(f"{name}-old", 0, 1))
            elif kind != "sleep":
                expect(name, 1)
                expect(f"{name}-check", 0, kind == "inserted")
        for name, way in self.accepted.items():
            if way in ("workflow", "perhaps"):  # sent at least once
                expect(name, *range(way == "workflow", 10))
            elif (
                way == "remark" and not self._results[self._runs[name]]
            ):  # the first release has no function for it
                expect(name, 0, 1)
            else:
                expect(name, 1)
        return problems + [f"{name} is unexpected" for name in rows]


def deploy(shop: Shop, application: Application, seed: int, ended: threading.Event) -> Counter[str]:
    """Replace one worker by others of random releases until `ended`; return how they have ended."""
    chance, endings = random.Random(seed), Counter[str]()
    for number in count(seed):
        # Most can go wrong between the commit of a step and its result.
        boundary = BOUNDARIES[number // 2 % len(BOUNDARIES)] if number % 2 else "activity-returned"
        release = chance.choice("12")
        worker = shop.platform.process(
            "worker",
            **shop.env
            | {
                "TOCSIN_WORKFLOWS": MODULE,
                "SHOP_DATABASE": application.url,
                "RELEASE": release,
                "TOCSIN_CRASH_AT": f"{boundary}:{chance.randint(1, 5 if 'handed' in boundary else MAX_PASSES)}",
            },
        )
        try:
            worker.wait_for_line("worker_ready")
        except AssertionError:
            # A worker claims the starts that PostgreSQL announces, so it can reach its crash point before that line.
            if worker.wait() != -signal.SIGKILL:
                raise
        for _ in range(OLD_WORKER_SECONDS * 10) if release == "1" else count():
            if not worker.running or ended.wait(0.1):
                break
        endings["drained" if worker.running else boundary] += 1
        worker.terminate()
        if ended.is_set():
            break
    return endings


def ledgers_in(application: Application) -> dict[str, Counter[str]]:
    ledgers: dict[str, Counter[str]] = defaultdict(Counter)
    for tag, name in map(str.split, application.column("SELECT tag FROM entries")):
        ledgers[tag][name] += 1
    return ledgers


def check(shop: Shop, application: Application, seeds: Iterable[int]) -> None:
    """Drive the programs concurrently on two changing workers, and check their ledgers."""
    drivers, ended = [Driver(shop, seed) for seed in seeds], threading.Event()
    with ThreadPoolExecutor(2) as deployers, ThreadPoolExecutor(USERS) as users:
        first = int(drivers[0].tag[1:])
        deployments = [deployers.submit(deploy, shop, application, first + 7 * n, ended) for n in range(2)]
        errors = [future.exception() for future in [users.submit(driver.drive) for driver in drivers]]
        ended.set()
    endings = sum((deployment.result() for deployment in deployments), Counter())
    ledgers = ledgers_in(application)
    problems = {
        driver.tag: (violations, driver.program, driver.accepted, dict(ledgers[driver.tag]))
        for driver, error in zip(drivers, errors, strict=True)
        if (violations := [repr(error)] if error else driver.violations(ledgers[driver.tag]))
    }
    messages = Counter(way for driver in drivers for way in driver.accepted.values())
    print(
        f"\n{len(drivers)} programs, messages {dict(messages)}, workers {dict(endings)}, {len(problems)} violated"
    )
    if problems:
        pytest.fail("\n".join(f"{tag}: {problem}" for tag, problem in problems.items()))


@pytest.mark.gate
@pytest.mark.long
def test_thirty_programs(shop: Shop, application: Application) -> None:
    chosen = os.environ.get("LEDGER_SEEDS")
    check(shop, application, map(int, chosen.split(",")) if chosen else range(30))


@pytest.mark.slow
def test_live_workflows_of_the_previous_release_end_after_the_upgrade(
    shop: Shop, application: Application
) -> None:
    """The previous release dies after a commit, with workflows at all stages."""
    drivers = [Driver(shop, seed) for seed in range(60)]
    drivers = [driver for driver in drivers if not any(kind in str(driver.program) for kind in COMPENSATED)]
    for driver in drivers:
        driver.start()
    env = shop.env | {"TOCSIN_WORKFLOWS": MODULE, "SHOP_DATABASE": application.url, "RELEASE": "2"}
    path = os.pathsep.join((previous.unpack()["PYTHONPATH"], env["PYTHONPATH"]))
    old = shop.platform.process(
        "worker", **env | {"PYTHONPATH": path, "TOCSIN_CRASH_AT": "activity-returned:25"}
    )
    assert old.wait() == -signal.SIGKILL
    live = "SELECT count(*) FROM runs WHERE started_at IS NOT NULL AND finished_at IS NULL"
    assert shop.platform.database.execute(live).fetchone() > (0,)
    shop.worker(**env)
    for driver in drivers:
        driver.wait()
    ledgers = ledgers_in(application)
    assert [problem for driver in drivers for problem in driver.violations(ledgers[driver.tag])] == []
    assert not [name for ledger in ledgers.values() for name in ledger if name.endswith("-old")]


def test_further_programs(shop: Shop, application: Application, search_seed: int) -> None:
    check(shop, application, range(search_seed, search_seed + 200))
