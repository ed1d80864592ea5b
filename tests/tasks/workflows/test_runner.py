"""Workflows on real workers: they survive worker deaths, use each result once, and have a gapless history."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest
from msgspec.structs import replace

from tests.platform.store.calls import as_worker, claim_workflow
from tests.support.builder import Bench
from tests.support.table import Table
from tests.support.workflows import Shop
from tests.tasks.workflows.results import ended, result_of
from tocsin.store.attempts import leases, reaping, results
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.workflows.workflow_tasks import WorkflowTask
from tocsin.workflows.history.events import Event, Kind
from workflows import shop as code


@pytest.mark.slow
def test_activities_one_after_the_other(shop: Shop) -> None:
    shop.worker()
    assert result_of(ended(shop, shop.start("count", 3, pause=0.2))) == 3
    assert [r.path for r in shop.receiver.requests()] == [f"/ok?number={n}" for n in range(3)]


@pytest.mark.slow
def test_many_workflows_run_concurrently(shop: Shop) -> None:
    shop.worker()
    assert result_of(ended(shop, shop.start("together", 50))) == sum(range(1, 51))
    assert len(shop.receiver.requests()) == 50


@pytest.mark.slow
def test_activity_that_fails_permanently(shop: Shop) -> None:
    shop.worker()
    run = ended(shop, shop.start("in_vain"))
    assert (run["status"], run["reason"]) == ("failed", "raised")
    assert "refuse failed: ValueError: no stock" in run["error"]
    failures = shop.platform.client.get("/dead-letters").json()["items"]
    assert [failure["runId"] for failure in failures] == [run["runId"]], "the workflow, not its activity"


@pytest.mark.slow
def test_workers_that_die_lose_nothing(shop: Shop) -> None:
    first = shop.worker()
    runs = [shop.start("count", 8, pause=0.1) for _ in range(10)]
    shop.receiver.wait_for(count=20)
    first.kill()
    second = shop.worker()
    shop.receiver.wait_for(count=50)
    second.kill()
    shop.worker()
    assert [result_of(ended(shop, run)) for run in runs] == [8] * 10
    called = Counter(request.path for request in shop.receiver.requests())
    assert all(called[f"/ok?number={n}"] >= 10 for n in range(8))


@pytest.mark.slow
def test_mismatch_of_code_and_history_is_reported_and_retried(shop: Shop) -> None:
    old = shop.worker(SHOP_RELEASE="old")
    run_id = shop.start("changes")
    shop.receiver.wait_for(count=1)
    written = "SELECT count(*) FROM workflow_events"
    shop.platform.wait(lambda: shop.platform.database.execute(written).fetchone() != (0,))
    old.kill()
    shop.worker(SHOP_RELEASE="new")
    shop.receiver.release()
    message = "does not match its history: event 2"
    # The end of its activity queues the run once more, with the same error.
    shop.platform.wait(
        lambda: (
            message in ((run := shop.platform.run(run_id))["error"] or "") and run["status"] == "scheduled"
        )
    )
    assert code.changes.name.endswith("changes")


def test_only_the_worker_that_took_over_writes_the_history(
    bench: Bench, table: Table, database_url: str
) -> None:
    """A reaped workflow keeps its attempt, so only the token distinguishes the two workers."""
    lost = claim_workflow(database_url, table)
    table.conn.execute("UPDATE runs SET lease_expires_at = now() - interval '1 hour'")
    reaping.reap(bench.conn, bench.take(lost.key.partition))
    held = replace(lost, token=uuid4())
    assert as_worker(database_url, leases.claim, [held], owner="second", lease=timedelta(hours=1))
    for worker, lease, statuses in (("first", lost, {}), ("second", held, {held.key: "scheduled"})):
        task = WorkflowTask(
            history=0, events=(Event(kind=Kind.STARTED, at=table.now(), data={"name": worker}),)
        )
        result = Result(lease=lease, blocks_others=False, ending=Ending.SLEEP, workflow_task=task)
        assert as_worker(database_url, results.finish, [result]) == statuses
    assert table.conn.execute("SELECT number, data ->> 'name' FROM workflow_events").fetchall() == [
        (1, "second")
    ]
