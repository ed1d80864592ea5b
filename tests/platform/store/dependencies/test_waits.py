"""A wait for upstream jobs ends once, under the epoch, and only as it was read."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.builder import Bench
from tests.support.databases import scalar
from tests.support.run_states import set_status
from tocsin.model.upstream import UpstreamState
from tocsin.store.dependencies import waits
from tocsin.store.shards import connect
from tocsin.store.triggers.firing import fire


@pytest.fixture
def wait(bench: Bench) -> waits.Wait:
    at = bench.now() - timedelta(seconds=1)
    bench.job(at, schedule={"every": "1h", "anchor": at.isoformat()}, concurrency="queue")
    bench.conn.execute("""UPDATE jobs SET extras = '{"after": {"jobs": ["extract"]}}'""")
    fire(bench.conn, bench.plans, bench.owned, limit=100)
    bench.conn.execute("DELETE FROM triggers WHERE kind = 'schedule'")
    (open_wait,) = waits.open_waits(bench.conn, list(bench.owned))
    return open_wait


def settle(bench: Bench, wait: waits.Wait, *, succeeded: bool) -> int:
    state = UpstreamState(name="extract", succeeded_at=wait.scheduled_at if succeeded else None)
    return waits.settle(bench.conn, bench.owned[wait.partition], [(wait, [state])]).changed


@pytest.mark.parametrize(
    ("succeeded", "status", "triggers"), [(True, "scheduled", [("run", 1)]), (False, "skipped", [])]
)
def test_wait_ends_once(
    bench: Bench, wait: waits.Wait, succeeded: bool, status: str, triggers: list[tuple[str, int]]
) -> None:
    assert bench.triggers(wait.job_id) == []
    assert [settle(bench, wait, succeeded=succeeded) for _ in range(2)] == [1, 0]
    assert bench.runs(wait.job_id, "status") == [(status,)]
    assert bench.triggers(wait.job_id, "kind, attempt") == triggers
    assert scalar(bench.conn, "SELECT count(*) FROM upstream_waits") == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        "UPDATE partitions SET epoch = epoch + 1",
        "UPDATE upstream_waits SET names = '{extract,load}'",
        "UPDATE upstream_waits SET any_outcome = NOT any_outcome",
        "UPDATE upstream_waits SET give_up_at = give_up_at + interval '1 hour'",
        set_status("cancelled"),
        "UPDATE runs SET reason = NULL",  # cancelled, then repeated by a backfill
    ],
)
def test_wait_that_changed_since_it_was_read_does_not_end_its_run(
    bench: Bench, wait: waits.Wait, change: str
) -> None:
    bench.conn.execute(change)
    rows = bench.runs(wait.job_id, "runs::text")
    assert [settle(bench, wait, succeeded=succeeded) for succeeded in (True, False)] == [0, 0]
    assert (bench.runs(wait.job_id, "runs::text"), bench.triggers(wait.job_id)) == (rows, [])


def test_wait_that_an_edit_has_locked_is_not_postponed(
    bench: Bench, wait: waits.Wait, database_url: str
) -> None:
    bench.conn.execute("SET lock_timeout = '1s'")
    with connect(database_url) as editor, editor.transaction():
        editor.execute("SELECT FROM upstream_waits FOR UPDATE")
        waits.postpone(bench.conn, [(wait, True)])
    assert scalar(bench.conn, "SELECT look_at FROM upstream_waits") is None
