"""Workflows stay on their release while incompatible ones are deployed, checked and rolled back."""

from __future__ import annotations

import json
import re
import shutil
import time
from itertools import count
from typing import Any

import pytest

from tests.support import previous
from tests.support.command_line import tocsin
from tests.support.paths import APPS
from tests.support.workflows import LAYOUTS, Incidents
from tocsin.config.settings import Settings
from tocsin.diagnosis import services
from tocsin.diagnosis.examination import examine
from tocsin.workflows.history.rules import CURRENT_RULES


class Deployments(Incidents):
    def deploy(self, code: str, *, activate: bool = True) -> Any:
        worker = self.worker(
            TOCSIN_WORKFLOWS="workflows.released", CODE=code, TOCSIN_RELEASE=f"shop-1.{code}"
        )
        self.platform.wait(lambda: self.releases().get(code, {}).get("workers"))
        if activate:
            self.activate(code).raise_for_status()
        return worker

    def activate(self, code: str) -> Any:
        return self.platform.client.post(f"/releases/shop-1.{code}/activate")

    def releases(self) -> dict[str, Any]:
        return {item["name"][-1]: item for item in self.platform.client.get("/releases").json()["items"]}

    def begin(self, function: str, tag: str, *args: Any) -> str:
        return self.post("", workflow=f"workflows.released.{function}", id=tag, args=[tag, *args])["runId"]

    def asleep(self, function: str, tag: str, *args: Any) -> str:
        """Start a workflow, and wait until it needs its signal."""
        path = f"/workflows/{(run := self.begin(function, tag, *args))}/description"
        self.platform.wait(
            lambda: re.search(r"proceed\(|until", str(self.platform.client.get(path).json()["stacks"]))
        )
        return run

    def finish(self, run: str) -> Any:
        self.post(f"/{run}/signal", name="proceed")
        return self.outcome(run)

    def command(self, *arguments: str, code: str = "") -> tuple[int, str, str]:
        server = str(self.platform.client.base_url)
        return tocsin("release", *arguments, "--server", server, CODE=code, PYTHONPATH=str(APPS))

    def check(self, code: str, *options: str) -> tuple[int, Any]:
        exit_code, output, errors = self.command(
            "check", "-m", "workflows.released", "-o", "json", *options, code=code
        )
        assert output, errors
        return exit_code, json.loads(output)

    def findings(self) -> list[str]:
        settings = Settings(database_url=self.platform.database_url, broker_url=self.platform.broker_url)
        return [
            f.seen for f in examine(settings, [services.unserved_releases]) if f.code == "release_unserved"
        ]


@pytest.fixture
def releases(shop, tmp_path) -> Deployments:
    return Deployments(shop, tmp_path)


def steps_on(code: str) -> list[str]:
    return [f"{step} {code} on {code}" for step in ("reserve", "charge", f"ship {code}")]


@pytest.mark.parametrize(
    "layout", ["command", *(pytest.param(name, marks=pytest.mark.slow) for name in LAYOUTS[1:])]
)
def test_workflow_stays_on_its_release_until_it_continues_as_new(releases: Deployments) -> None:
    releases.deploy("1", activate=False)
    releases.deploy("2", activate=False)
    old, endless = releases.asleep("order", "old"), releases.asleep("subscription", "endless", [])
    assert not releases.releases()["2"]["canStop"]
    listed = releases.activate("2").json()["items"]
    assert [(item["name"], item["current"], item["workflows"], item["canStop"]) for item in listed] == [
        ("shop-1.2", True, 0, False),
        ("shop-1.1", False, 2, False),
    ]
    assert (releases.finish(releases.begin("order", "new")), releases.finish(old)) == ("2", "1")
    assert (releases.ledger("old").lines(), releases.ledger("new").lines()) == (steps_on("1"), steps_on("2"))
    assert releases.answer("old", "query", "code") == "1"

    releases.post("/endless/pause")
    for number in (0, 1, -1):
        releases.post("/endless/signal", name="pay", args=[number])
    releases.post("/endless/resume")
    assert releases.outcome(endless) == [[0, "1"], [1, "2"], [-1, "2"]]
    assert releases.ledger("endless").lines() == ["invoice 0 1 on 1", "invoice 1 2 on 2"]
    assert releases.releases()["1"]["canStop"]


@pytest.mark.long
@pytest.mark.layouts("split")
def test_split_workers_of_release_0_6_let_activities_leave_their_release(releases: Deployments) -> None:
    releases.shop.env["PYTHONPATH"] = f"{previous.unpack('a7d4fa77')['PYTHONPATH']}:{APPS}"
    releases.deploy("1")
    releases.deploy("2", activate=False)
    assert "2" in {releases.finish(releases.begin("unchanged", f"order-{number}")) for number in range(20)}


@pytest.mark.long
@pytest.mark.parametrize(
    "orders", [pytest.param(15, marks=pytest.mark.slow), pytest.param(250, marks=pytest.mark.long)]
)
def test_three_releases_and_a_rollback_under_load(releases: Deployments, orders: int) -> None:
    """Each order is started in one phase, and signalled in the next one."""
    workers, runs, payments = {"0": releases.deploy("0")}, [], count()
    endless = releases.asleep("subscription", "endless", [])
    for code in "01232":
        if code not in workers:
            workers[code] = releases.deploy(code, activate=False)
        for number in range(orders):
            if number == orders // 2:
                releases.activate(code).raise_for_status()
            runs.append(releases.begin("order", f"order-{len(runs)}"))
            releases.post("/endless/signal", name="pay", args=[next(payments)])
            if len(runs) > orders:
                releases.post(f"/{runs[-orders - 1]}/signal", name="proceed")
        for name, release in releases.releases().items():
            if release["canStop"]:
                workers[name].terminate()
    for run in runs[-orders:]:
        releases.post(f"/{run}/signal", name="proceed")
    codes = [releases.outcome(run) for run in runs]
    assert (set(codes), codes[-1]) == (set("0123"), "2")
    assert [releases.ledger(f"order-{n}").lines() for n in range(len(runs))] == [*map(steps_on, codes)]
    releases.post("/endless/signal", name="pay", args=[-1])
    numbers, paid_on = zip(*releases.outcome(endless), strict=True)
    assert (list(numbers), set(paid_on)) == ([*range(len(runs)), -1], set("0123"))
    invoices = [line.split()[1] for line in releases.ledger("endless").lines()]
    assert len(invoices) == len(set(invoices))


@pytest.mark.long
def test_check_groups_misfits_and_moves_the_others_off_a_release_without_workers(
    releases: Deployments,
) -> None:
    old_worker = releases.deploy("1", activate=False)
    orders = [releases.asleep("order", tag) for tag in ("a", "b")]
    long, patient = releases.asleep("unchanged", "long", 120), releases.begin("patient", "patient")
    releases.platform.wait(lambda: releases.count("attempt = 1", "attempts"))
    assert releases.check("1") == (0, {"checked": 4, "moved": 0, "misfits": []})
    assert (
        "matches no workflow"
        in releases.command("check", "-m", "workflows.released", "--function", "mistyped.*", code="1")[2]
    )
    assert "`tocsin release list`" in releases.command("activate", "mistyped")[2]
    releases.deploy("2")
    old_worker.terminate()
    releases.post("/long/signal", name="proceed")
    description = "/workflows/long/description"
    problem = releases.platform.wait(lambda: releases.platform.client.get(description).json()["problem"])
    assert problem.startswith("no worker of release shop-1.1 serves pool default")
    assert releases.activate("1").json()["code"] == "release_unserved"

    exit_code, result = releases.check("2", "--move-to", "shop-1.2")
    (group,) = result["misfits"]
    assert (exit_code, result["moved"], {item["runId"] for item in group["workflows"]}) == (1, 2, set(orders))
    releases.post("/patient/retry-now")
    assert (releases.outcome(long), releases.outcome(patient)) == ("2", "2")
    assert releases.findings() == [
        "release shop-1.1 has no worker for its live workflows of workflows.released.order: a and 1 more"
    ]
    assert "still needed, but has no worker" in releases.command("list")[1]
    stale = releases.platform.client.post("/releases/shop-1.2/workflows", json={"runs": {orders[0]: 1}})
    assert stale.json()["moved"] == []


@pytest.mark.slow
def test_rollback_takes_back_the_starts_of_a_release_whose_workers_are_gone(releases: Deployments) -> None:
    releases.deploy("1", activate=False)
    assert releases.deploy("2").terminate() == 0
    releases.platform.wait(
        lambda: releases.releases()["1"]["workers"] and not releases.releases()["2"]["workers"]
    )
    run = releases.begin("order", "a")
    releases.platform.wait(lambda: releases.count("release = 'shop-1.2' AND status = 'queued'"))
    assert "release shop-1.2 is current and has no worker, so new workflows wait" in releases.findings()
    assert releases.command("activate", "shop-1.1")[0] == 0
    assert releases.finish(run) == "1"


@pytest.mark.long
def test_earlier_and_repaired_workflows_get_the_newest_release_that_fits(releases: Deployments) -> None:
    unnamed = releases.worker(TOCSIN_WORKFLOWS="workflows.released", CODE="1")
    earlier = releases.asleep("order", "earlier")
    unnamed.terminate()
    releases.deploy("1", activate=False)
    for tag in ("changed", "same"):
        assert "the bank is down" in releases.outcome(releases.begin("failing", tag, tag == "changed"))
        releases.ledger(tag).fix()
    releases.deploy("2")
    assert releases.releases()["1"]["workflows"] == 1
    assert releases.finish(earlier) == "1"
    assert [releases.outcome(releases.post(f"/{tag}/reset")["runId"]) for tag in ("changed", "same")] == [
        "1",
        "2",
    ]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("total", [250, 10_000])
def test_check_replays_and_moves_every_live_workflow(releases: Deployments, total: int) -> None:
    releases.deploy("1", activate=False)
    for first in range(0, total, 250):
        start = {"workflow": "workflows.released.unchanged", "args": ["many", 3]}
        releases.post("/batch", items=[start | {"id": f"w-{first + n}"} for n in range(250)])
    # Each batch has a timeout of its own, so that a busy machine does not look like a stuck workflow.
    is_waiting = "reason = 'sleeping' AND wait_state::text LIKE '%proceed()%'"
    for expected in range(250, total + 1, 250):
        releases.platform.wait(lambda expected=expected: releases.count(is_waiting) >= expected)
    releases.deploy("2")
    for options, moved in (((), 0), (("--move-to", "shop-1.2"), total)):
        began = time.monotonic()
        assert releases.check("2", *options) == (0, {"checked": total, "moved": moved, "misfits": []})
        print(f"{total} workflows, {moved} moved: {time.monotonic() - began:.1f} s")
    assert releases.releases()["1"]["canStop"]


@pytest.mark.gate
@pytest.mark.long
def test_move_with_the_code_of_another_release_is_refused(releases: Deployments, tmp_path) -> None:
    releases.deploy("1")
    module = shutil.copytree(APPS / "workflows", tmp_path / "workflows") / "released.py"
    module.write_text(module.read_text() + "LIMIT = 2\n")
    options = ["--move-to", "shop-1.1", "--server", str(releases.platform.client.base_url)]
    exit_code, _, errors = tocsin(
        "release", "check", "-m", "workflows.released", *options, CODE="1", PYTHONPATH=str(tmp_path)
    )
    assert (exit_code, "has other code in workflows.released" in errors) == (2, True), errors


@pytest.mark.slow
def test_worker_leaves_a_history_of_later_rules_alone(releases: Deployments) -> None:
    worker = releases.worker(TOCSIN_WORKFLOWS="workflows.released", CODE="1")
    run, set_rules = (
        releases.asleep("order", "later"),
        "UPDATE workflow_events SET data = jsonb_set(data, '{rules}', %s) WHERE number = 1",
    )
    worker.kill()
    releases.platform.database.execute(set_rules, (str(CURRENT_RULES.number + 1),))
    events = releases.count("true", "workflow_events")
    releases.worker(TOCSIN_WORKFLOWS="workflows.released", CODE="1")
    releases.post("/later/signal", name="proceed")
    releases.platform.wait(lambda: "a later version of tocsin" in (releases.platform.run(run)["error"] or ""))
    assert releases.count("true", "workflow_events") == events
    releases.platform.database.execute(set_rules, (str(CURRENT_RULES.number),))
    assert releases.outcome(run) == "1"
