"""Scheduled commands and functions whose host was off for longer than `catchUp.window`. Needs root."""

from __future__ import annotations

import pytest

from tests.support.paths import APPS
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.tasks.processes.conftest import log_of

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.root]

TASKS = {
    "command": {"script": "echo executed", "user": "nobody"},
    "function": {"name": "shop_jobs.report", "args": ["eu"]},
}
OUTAGE_RUNS = 15  # one each second, and the window is 10 s


@pytest.mark.ci_cases("command")
@pytest.mark.parametrize("kind", TASKS)
def test_catch_up_decides_when_the_worker_returns(
    kind: str, database_url: str, rabbitmq_vhost: str, receiver: Receiver, tmp_path
) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("commands: {teams: {default: [{pool: db-1, users: [nobody]}]}}")
    settings = {"TOCSIN_POLICY_FILE": str(policy), "PYTHONPATH": str(APPS)}
    with Platform(database_url, rabbitmq_vhost, **settings) as platform:
        platform.node()
        platform.worker()  # sends the notification
        platform.create("alerts", "", task={"notice": {"webhook": f"{receiver.url}/ok"}})
        fields = {"task": {kind: TASKS[kind]}, "pool": "db-1", "schedule": "every 1s", "notify": "alerts"}
        jobs = [
            platform.create(mode, "", **fields, catchUp={"mode": mode, "window": "10s"})
            for mode in ("none", "latest")
        ]
        platform.wait(lambda: all(len(platform.runs(job)) >= OUTAGE_RUNS for job in jobs))
        platform.unschedule(*jobs)

        if kind == "command":
            platform.process("worker", "--commands", TOCSIN_POOLS="db-1")
        else:
            platform.worker(TOCSIN_FUNCTIONS="shop_jobs", TOCSIN_POOLS="db-1")
        *dropped, latest = [platform.wait_for_end(run["runId"]) for job in jobs for run in platform.runs(job)]

        assert {(run["status"], run["startedAt"]) for run in dropped} == {("skipped", None)}
        assert latest["status"] == "succeeded"
        assert log_of(platform, latest["runId"])
        receiver.wait_for(lambda request: request.json()["cause"].startswith("missed"))
