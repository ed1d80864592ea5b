"""Rolling upgrade and rollback under load: the previous and current releases share one schema."""

from __future__ import annotations

import sys
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from tests.e2e import workflow_load
from tests.e2e.witness import check_each_second_ran_once
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres
from tests.support.previous import THIS_RELEASE, unpack
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tocsin.store.schema import days
from tocsin.store.schema.revisions import head
from tocsin.store.shards import connect

pytestmark = pytest.mark.gate

_CALLS = 30  # requests to the receiver in each phase: two seconds of load
_EVERY = 0.2  # seconds between two manual runs


class Manual:
    """Loop that starts manual runs of a job through the platform's current API client."""

    def __init__(self, platform: Platform, job: str) -> None:
        self._platform, self._job = platform, job
        self.run_ids: list[str] = []
        self._stopping = threading.Event()

    @contextmanager
    def going(self) -> Iterator[None]:
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            thread.join()

    def _run(self) -> None:
        while not self._stopping.wait(_EVERY):
            key = {"Idempotency-Key": str(uuid.uuid4())}
            while not self._stopping.is_set():
                try:
                    answer = self._platform.client.post(f"/jobs/{self._job}/runs", headers=key)
                except httpx.HTTPError:
                    continue
                if answer.status_code == 202:
                    self.run_ids.append(answer.json()["runId"])
                    break


def tocsin(platform: Platform, *arguments: str, **env: str) -> tuple[int, str]:
    """Run a command on this platform; return its exit code and output."""
    with platform.start([sys.executable, "-m", "tocsin_cli", *arguments], name="tocsin", **env) as process:
        return process.wait(), process.text()


def judge(receiver: Receiver, runs: list[dict[str, object]], failing: set[str], manual: list[str]) -> None:
    """Assert from the receiver's log that no run was missed or duplicated."""
    assert Counter(run["status"] for run in runs) == {"succeeded": len(runs)}
    calls = Counter((r.key, r.headers["tocsin-attempt"]) for r in receiver.requests())
    assert {call: n for call, n in calls.items() if n > 1} == {}, "the same attempt came twice"
    attempts = Counter(key for key, _ in calls)
    assert set(attempts) == {run["runId"] for run in runs}
    assert set(manual) <= set(attempts), "a manual run that was acknowledged is missing"
    expected_attempts = {str(run["runId"]): 1 + (run["jobId"] in failing) for run in runs}
    assert attempts == expected_attempts, "a run was executed again that had not failed"
    check_each_second_ran_once(attempts.keys() - set(manual))


@pytest.fixture
def database(age: int, new_database: Callable[..., str]) -> Iterator[str]:
    """Provide an empty database. With a year of days, 0.3.0 exhausts the default table of locks."""
    if age < 365:
        yield new_database(migrated=False)
        return
    with StockPostgres(settings={"max_locks_per_transaction": 512}) as server:
        yield server.url


@pytest.mark.slow
@pytest.mark.parametrize("age", [30, pytest.param(365, marks=pytest.mark.long)])
def test_upgrade_and_the_way_back_under_load(
    database: str, rabbitmq_vhost: str, receiver: Receiver, age: int
) -> None:
    previous = unpack()
    first = Process(
        [sys.executable, "-m", "tocsin_cli", "db", "upgrade"],
        env={**previous, "TOCSIN_DATABASE_URL": database},
    )
    assert first.wait() == 0, first.text()
    with connect(database) as conn:
        days.ensure(conn, [days.today(conn) - timedelta(days=back) for back in range(age)])

    # A node of the previous release looks for other nodes only four times in its lease.
    settings = {"TOCSIN_NODE_LEASE": "8", "TOCSIN_RETENTION_DAYS": str(age)}
    settings |= workflow_load.environment(previous["PYTHONPATH"])
    with Platform(database, rabbitmq_vhost, **settings) as platform:
        old = [platform.api, platform.node(), platform.worker()]
        url, every = receiver.url, {"every": "1s"}
        flaky = {"retryPolicy": {"maxAttempts": 3, "initial": "200ms"}, "schedule": every}
        jobs = [platform.create(f"plain-{n}", f"{url}/ok", schedule=every) for n in range(6)]
        failing = {platform.create(f"flaky-{n}", f"{url}/status/503?times=1", **flaky) for n in range(2)}
        by_hand = platform.create("by-hand", f"{url}/ok")
        manual = Manual(platform, by_hand)
        orders = workflow_load.start(platform)

        def start_old_run(hours: int) -> None:
            """Start a run on an old day; the triggers must keep its copy for either release."""
            time = datetime.now(UTC) - timedelta(days=age - 2, hours=hours)
            response = platform.client.post(f"/jobs/{by_hand}/runs", json={"nominalTime": time.isoformat()})
            manual.run_ids.append(response.raise_for_status().json()["runId"])

        with manual.going():
            start_old_run(0)
            receiver.wait_for_more(_CALLS)
            is_behind = platform.database.execute("SELECT * FROM alembic_version").fetchone() != (head(),)
            assert tocsin(platform, "db", "check", **THIS_RELEASE)[0] == is_behind
            code, output = tocsin(platform, "db", "upgrade", **THIS_RELEASE)
            assert code == 0, output
            start_old_run(1)
            receiver.wait_for_more(_CALLS)
            platform.client = platform.api_with(**THIS_RELEASE)
            new = [platform.api, platform.node(**THIS_RELEASE)]
            # The old worker executes this job's runs, because there is no other worker yet.
            young = platform.create("young", f"{url}/ok", schedule=every)
            platform.wait(lambda: platform.runs(young, status="succeeded"))
            new.append(platform.worker(**workflow_load.environment()))
            start_old_run(2)
            receiver.wait_for_more(_CALLS)
            versions = platform.database.execute("SELECT count(DISTINCT version) FROM workers").fetchone()
            assert versions == (2,), "raise the version after a release"
            for process in reversed(old):
                assert process.terminate() == 0, process.text()
            start_old_run(3)
            receiver.wait_for_more(_CALLS)
            # Rollback: the schema stays upgraded.
            platform.client = platform.api_with()
            old = [platform.api, platform.node(), platform.worker()]
            start_old_run(4)
            for process in reversed(new):
                assert process.terminate() == 0, process.text()
            start_old_run(5)
            receiver.wait_for_more(_CALLS)
            # The old worker completes its own workflows. Those that the new one has begun wait for the second upgrade.
            latest = platform.runs(orders)[-1]["runId"]
            platform.wait(
                lambda: any(run["runId"] > latest for run in platform.runs(orders, status="succeeded"))
            )
            platform.client = platform.api_with(**THIS_RELEASE)
            platform.node(**THIS_RELEASE)
            platform.worker(**workflow_load.environment())
            for process in reversed(old):
                assert process.terminate() == 0, process.text()
            start_old_run(6)
            receiver.wait_for_more(_CALLS)
        runs = platform.quiet(*jobs, *failing, young, by_hand)
        judge(receiver, runs, failing, manual.run_ids)
        workflow_load.judge(platform, orders)
        assert platform.database.execute("SELECT * FROM old_live_runs").fetchall() == []
        print(f"{len(runs)} runs, {len(manual.run_ids)} by hand, missed 0, double 0")
