"""Work stays with the release that takes its arguments, and no release that it needs can be stopped."""

from __future__ import annotations

import json
import random
import shutil
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from tests.support.command_line import tocsin
from tests.support.paths import APPS
from tests.tasks.workflows.test_pinning import Deployments
from tocsin.ids import parse_run_id

pytestmark = pytest.mark.slow
MODULE = "workflows.evolving"


class Evolution(Deployments):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.variants: dict[str, dict[str, str]] = {}
        self.workers: dict[str, Any] = {}

    def release(self, code: str, field: str, *, activate: bool = True, **env: str) -> None:
        self.variants[code] = {"CODE": code, "FIELD": field, **env}
        settings = {
            "TOCSIN_WORKFLOWS": MODULE,
            "TOCSIN_RELEASE": f"shop-1.{code}",
            "TOCSIN_DRAIN_TIMEOUT": "1",
        }
        self.workers[code] = self.worker(**settings, **self.variants[code])
        self.platform.wait(lambda: self.releases().get(code, {}).get("workers"))
        if activate:
            self.activate(code).raise_for_status()

    def submit(self, function: str, tag: str, *args: Any, **fields: Any) -> str:
        return self.post("", workflow=f"{MODULE}.{function}", id=tag, args=[tag, *args], **fields)["runId"]

    def declare(self, function: str, tag: str, *args: Any, **fields: Any) -> str:
        task = {"workflow": {"name": f"{MODULE}.{function}", "args": [tag, *args]}}
        return self.platform.create(tag, "", task=task, **fields)

    def end_delay(self, run: str) -> None:
        statement = "UPDATE triggers SET fire_at = clock_timestamp() + interval '0.3 s' WHERE job_id = %s"
        self.platform.database.execute(statement, (parse_run_id(run).job_id,))

    def start_now(self, run: str) -> Any:
        self.end_delay(run)
        return self.outcome(run)

    def examine(self, code: str, *options: str) -> dict[str, str]:
        """Run the check with the code of a release; return the causes by workflow or job."""
        options += ("-o", "json", "--server", str(self.platform.client.base_url))
        _, output, errors = tocsin(
            "release", "check", "-m", MODULE, *options, PYTHONPATH=str(APPS), **self.variants[code]
        )
        assert output, errors
        groups = json.loads(output)["misfits"]
        return {item["workflowId"]: item["cause"] for group in groups for item in group["workflows"]}


@pytest.fixture
def shop_releases(shop, tmp_path) -> Evolution:
    return Evolution(shop, tmp_path)


def test_old_arguments_stay_with_their_release_and_are_reported(shop_releases: Evolution) -> None:
    app = shop_releases
    app.release("1", "balance", RETIRED="1", activate=False)
    app.wait_for(savings := app.submit("savings", "savings", {"balance": 500}, 1))
    delayed = app.submit("statement", "delayed", {"balance": 7}, delay="24h")
    job = app.declare("statement", "monthly", {"balance": 8})
    removed = app.declare("retired", "removed", {})
    app.release("2", "cents")

    lost = "argument account.balance is unknown"
    assert app.releases()["1"]["neededFor"] == [
        f"jobs of {MODULE}.retired (shop-1.2 lacks it): removed",
        f"jobs of {MODULE}.statement (in shop-1.2, {lost}): monthly",
        f"live workflows of {MODULE}.savings: savings",
        f"starts of {MODULE}.statement (in shop-1.2, {lost}): delayed",
    ]
    causes = {
        name: cause.partition(". ")[0] for name, cause in app.examine("2", "--move-to", "shop-1.2").items()
    }
    assert causes == dict.fromkeys(("savings", "delayed", "monthly"), lost) | {
        "removed": "the modules lack this workflow"
    }
    assert app.finish(savings) == [501, "1"]
    app.workers["1"].wait_for_line(f"arguments_refused.*savings.*{lost}")
    assert app.outcome(app.platform.trigger(job)) == [8, "1"]
    assert app.outcome(app.submit("statement", "new", {"cents": 9})) == [9, "2"]
    assert app.outcome(app.submit("statement", "of-neither", {"typo": 1})) == [0, "2"]
    assert app.start_now(delayed) == [7, "1"]

    app.platform.client.delete(f"/jobs/{removed}").raise_for_status()
    assert not app.releases()["1"]["canStop"]
    task = {"workflow": {"args": ["monthly", {"cents": 8}]}}
    app.platform.client.patch(f"/jobs/{job}", json={"task": task}).raise_for_status()
    assert app.releases()["1"]["canStop"]


@pytest.mark.long
def test_arguments_that_a_validator_refuses_return_to_their_release(shop_releases: Evolution) -> None:
    app = shop_releases
    app.release("1", "cents", activate=False)
    app.wait_for(savings := app.submit("savings", "savings", {"cents": 500}, 1))
    delayed = app.submit("statement", "delayed", {"cents": 200}, delay="24h")
    app.release("2", "cents", LIMIT="100")
    causes = app.examine("2")
    assert ["less than or equal to 100" in causes[name] for name in ("savings", "delayed")] == [True, True]
    assert (app.finish(savings), app.start_now(delayed)) == ([501, "1"], [200, "1"])


@pytest.mark.long
def test_start_waits_for_a_stopped_release_that_takes_its_arguments(shop_releases: Evolution) -> None:
    app = shop_releases
    app.release("1", "balance", activate=False)
    delayed = app.submit("statement", "delayed", {"balance": 7}, delay="24h")
    app.release("2", "cents")
    app.workers["1"].terminate()
    assert [finding.partition(" (")[0] for finding in app.findings()] == [
        f"release shop-1.1 has no worker for its starts of {MODULE}.statement"
    ]
    app.end_delay(delayed)
    app.platform.wait(lambda: app.count("release = 'shop-1.1' AND status = 'queued'"))
    app.release("1", "balance", activate=False)
    assert app.outcome(delayed) == [7, "1"]


def test_other_code_cannot_join_a_release(shop_releases: Evolution, tmp_path) -> None:
    app = shop_releases
    app.release("1", "cents", activate=False)
    module = shutil.copytree(APPS / "workflows", tmp_path / "workflows") / "evolving.py"
    module.write_text(module.read_text() + "FEE = 2\n")
    env = {
        "TOCSIN_WORKFLOWS": MODULE,
        "TOCSIN_RELEASE": "shop-1.1",
        "PYTHONPATH": str(tmp_path),
        **app.variants["1"],
    }
    worker = app.platform.process("worker", **env)
    assert (worker.wait(), "worker_ready" in worker.text()) == (7, False)
    assert f"release shop-1.1 exists with other code in {MODULE}" in " ".join(worker.text().split())


class RandomDeployment:
    """Each piece of work has a function that lets it end and checks its result."""

    def __init__(self, app: Evolution, seed: int) -> None:
        self.app, self.random, self.numbers = app, random.Random(seed), count(1)
        self.pending: list[tuple[Callable[[], Any], int]] = []
        self.current, self.stopped = "", 0

    def deploy(self) -> None:
        self.current = str(len(self.app.variants))
        pools, retired = self.random.choice(["default", "default,eu"]), self.random.choice(["", "1"])
        self.app.release(
            self.current, self.random.choice(["balance", "cents"]), TOCSIN_POOLS=pools, RETIRED=retired
        )

    def roll_back(self) -> None:
        self.current = self.random.choice(sorted(self.app.workers))
        self.app.activate(self.current).raise_for_status()

    def move(self) -> None:
        self.app.examine(self.current, "--move-to", f"shop-1.{self.current}")

    def add_work(self) -> None:
        app, variant, number = self.app, self.app.variants[self.current], next(self.numbers)
        tag, account = f"work-{number}", {variant["FIELD"]: number}
        pool = self.random.choice(variant["TOCSIN_POOLS"].split(","))
        function = self.random.choice(["statement", "retired" if variant["RETIRED"] else "statement"])

        def end_job() -> Any:
            result = app.outcome(app.platform.trigger(job))
            app.platform.client.delete(f"/jobs/{job}").raise_for_status()
            return result

        def end_payout() -> Any:
            app.ledger(tag).fix()
            return app.outcome(run)

        match self.random.choice(["delayed", "job", "chapters", "activity"]):
            case "delayed":
                run = app.submit(function, tag, account, pool=pool, delay="24h")
                self.pending.append((lambda: app.start_now(run), number))
            case "job":
                job = app.declare(function, tag, account, pool=pool)
                self.pending.append((end_job, number))
            case "chapters":
                app.wait_for(run := app.submit("savings", tag, account, 1, pool=pool))
                self.pending.append((lambda: app.finish(run), number + 1))
            case "activity":
                run = app.submit("payout", tag, number, pool=pool)
                app.wait_for(run)
                self.pending.append((end_payout, number))

    def end_work(self) -> None:
        if self.pending:
            end, expected = self.pending.pop(self.random.randrange(len(self.pending)))
            assert end()[0] == expected

    def stop_unneeded(self) -> None:
        for code, release in self.app.releases().items():
            if release["canStop"]:
                self.app.workers.pop(code).terminate()
                self.stopped += 1


@pytest.mark.gate
@pytest.mark.long
def test_work_ends_although_every_release_is_stopped_as_soon_as_it_can_be(shop_releases) -> None:
    deploy_and_stop(shop_releases, seed=0, deployments=3)


def test_work_ends_in_further_deployments(shop_releases, search_seed) -> None:
    deploy_and_stop(shop_releases, search_seed, deployments=7)


def deploy_and_stop(shop_releases, seed, deployments) -> None:
    test = RandomDeployment(shop_releases, seed)
    for _ in range(deployments):
        steps = [test.add_work] * 3 + [test.end_work] * 2 + [test.random.choice([test.move, test.roll_back])]
        for step in (test.deploy, *test.random.sample(steps, len(steps))):
            step()
            test.stop_unneeded()
    while test.pending:
        test.end_work()
        test.stop_unneeded()
    needs = [need for release in shop_releases.releases().values() for need in release["neededFor"]]
    assert [need for need in needs if not need.startswith("the queue tocsin.workflow.default.eu")] == []
    assert test.stopped > 0


@pytest.mark.long
def test_rollback_takes_back_a_moved_start_but_not_a_moved_workflow(shop_releases: Evolution) -> None:
    app = shop_releases
    app.release("1", "cents", activate=False)
    app.wait_for(savings := app.submit("savings", "savings", {"cents": 1}, 1))
    delayed = app.submit("statement", "delayed", {"cents": 7}, delay="24h")
    app.release("2", "cents")
    assert app.examine("2", "--move-to", "shop-1.2") == {}
    app.activate("1").raise_for_status()
    assert app.releases()["2"]["neededFor"] == [f"live workflows of {MODULE}.savings: savings"]
    assert (app.start_now(delayed), app.finish(savings)) == ([7, "1"], [2, "1"])
