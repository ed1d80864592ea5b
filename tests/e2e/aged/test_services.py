"""The node's services and the fate of scheduled times, with runs on many old days."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, time, timedelta
from typing import Any

import pytest
from starlette.testclient import TestClient

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, WORKFLOW, Deployment
from tests.support.driven_clock import driven_clock
from tocsin.config.settings import Settings
from tocsin.ids import partition_of
from tocsin.model.upstream import Period
from tocsin.store.backfills import steps
from tocsin.store.dependencies import states
from tocsin.store.notifications import events, recoveries
from tocsin.store.runs.manual import key_of
from tocsin.store.service_levels import checks
from tocsin.store.shards import engine_for
from tocsin_api.app import create_app

pytestmark = pytest.mark.slow
TODAY = datetime.combine(datetime.now(UTC), time(), UTC)
DAILY = "0 0 * * *"
PAST = [TODAY - back * DAY for back in range(120, 0, -1)]
_INSERT = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                  created_at, started_at, finished_at, reason, rerun_of, stands_for, output)
SELECT partition_id, job_id, at, %(status)s, %(origin)s, 1, 1, tier, task_kind, at, at,
       CASE WHEN %(status)s <> 'scheduled' THEN at + interval '1 minute' END, %(reason)s, %(rerun_of)s, %(stands_for)s,
       at::date::text::bytea
FROM jobs, unnest(%(times)s::timestamptz[]) AS at WHERE name = %(name)s
"""
_OLD_LOCKS = """
SELECT DISTINCT c.relname FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND c.relname ~ '^runs_[0-9]+$' AND c.relname < %s
"""


class AgedDeployment(Deployment):
    """Deployment that keeps the history, an hour after the last midnight."""

    def reset(self) -> None:
        super().reset()
        self.clock.set(TODAY + HOUR)
        self.db.execute("SET tests.reads_all_days = on")

    def job_id(self, name: str) -> Any:
        return self.db.execute("SELECT job_id FROM jobs WHERE name = %s", (name,)).fetchone()[0]

    def add_runs(self, name: str, times: list[datetime], status: str, **columns: Any) -> None:
        defaults = {"origin": "schedule", "reason": None, "rerun_of": None, "stands_for": None}
        self.db.execute(_INSERT, defaults | columns | {"name": name, "times": times, "status": status})

    def add_repair(self, name: str, at: datetime, status: str, of: datetime, first: datetime) -> None:
        self.add_runs(name, [at], status, origin="rerun", rerun_of=of, stands_for=first)


@pytest.fixture
def tocsin(database_url: str) -> Iterator[AgedDeployment]:
    settings = Settings(database_url=database_url, retention_days=400, days_ahead=2)
    with (
        driven_clock(database_url, TODAY) as clock,
        TestClient(create_app(settings)) as http,
        closing(AgedDeployment(settings, http, clock)) as deployment,
    ):
        yield deployment
    engine_for(database_url).dispose()


@pytest.fixture
def conn(tocsin: AgedDeployment) -> Any:
    """Return a connection of a service, which may not lock many days."""
    return tocsin.levels._connections.to(tocsin.loop.shard)


@pytest.mark.long
def test_long_period_and_its_times_count_by_repairs_on_later_days(tocsin: AgedDeployment, conn: Any) -> None:
    tocsin.job("extract", DAILY, task=WORKFLOW)
    failed, repaired = [PAST[10], PAST[70]], PAST[3]
    tocsin.add_runs("extract", [at for at in PAST if at not in (*failed, repaired)], "succeeded")
    tocsin.add_runs("extract", [*failed, repaired], "failed")
    first, second = PAST[40] + HOUR, PAST[100] + HOUR
    tocsin.add_repair("extract", first, "failed", repaired, repaired)
    tocsin.add_repair("extract", second, "succeeded", first, repaired)
    repair = str(key_of(tocsin.job_id("extract"), second))

    whole, early = Period(PAST[0] - DAY, PAST[-1]), Period(PAST[0], repaired)
    by_period = states.read(tocsin.settings.shards, "default", "extract", [whole, early])
    state = by_period[whole]
    assert (state.failed, state.obstacle.scheduled_at) == (tuple(failed), failed[1])
    assert (state.succeeded_at, state.output) == (PAST[-1], str(PAST[-1].date()))
    assert (by_period[early].failed, by_period[early].run_id, by_period[early].status) == (
        None,
        repair,
        "succeeded",
    )

    states.keep_outcome(conn, "default", "extract", TODAY)
    assert [at for (at,) in conn.execute("SELECT scheduled_at FROM old_failures ORDER BY 1")] == failed

    span = {"from": (TODAY - 399 * DAY).isoformat(), "to": PAST[-1].isoformat()}
    items = tocsin.on("extract", "GET", "/occurrences", limit=100, **span)["items"]
    assert [item["status"] for item in items] == [
        "failed" if at in failed else "succeeded" for at in PAST[:100]
    ]
    assert items[3]["runId"] == repair
    steps_of_time = [step["text"] for step in tocsin.why("extract", repaired)["steps"]]
    assert steps_of_time.count("started again by a repair") == 2


def test_last_run_is_found_long_before_the_period(tocsin: AgedDeployment) -> None:
    tocsin.job("manual", None)
    tocsin.add_runs("manual", PAST[:2], "succeeded")
    period = Period(TODAY - DAY, TODAY)
    state = states.read(tocsin.settings.shards, "default", "manual", [period])[period]
    assert state.succeeded_at == PAST[1]
    assert tocsin.on("manual", "GET", "/why")["nominalTime"][:10] == str(PAST[1].date())


@pytest.mark.long
def test_events_of_old_runs_are_reported_and_closed(tocsin: AgedDeployment, conn: Any) -> None:
    tocsin.channel("alerts")
    for name in ("waiting", "failing", "backfilled"):
        tocsin.job(name, DAILY, task=WORKFLOW, notify="alerts")
    tocsin.add_runs("waiting", PAST, "scheduled", reason="upstream")
    tocsin.db.execute("UPDATE runs SET status = 'skipped', finished_at = clock_timestamp()")
    tocsin.add_runs("failing", PAST[:60], "failed", reason="raised")
    tocsin.add_runs("backfilled", PAST[:1], "failed", origin="backfill")
    tocsin.add_repair("backfilled", PAST[50], "cancelled", PAST[0], PAST[0])
    tocsin.add_repair("backfilled", PAST[110], "failed", PAST[50], PAST[0])
    tocsin.db.execute(
        "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, clock_timestamp() FROM runs"
        " WHERE status = 'failed' AND origin <> 'backfill'"
    )
    batch = events.next_batch(conn, "default")
    new_events = events.of_batch(conn, "default", batch)
    assert sorted((event.name, event.kind, event.events, event.scheduled_at) for event in new_events) == [
        ("backfilled", "backfill", 1, PAST[110]),
        ("failing", "failure", 60, PAST[59]),
        ("waiting", "upstream", 120, PAST[-1]),
    ]
    events.delete_batch(conn, "default", batch)
    with conn.transaction():
        assert events.teams(conn) == []
        assert conn.execute(_OLD_LOCKS, ("runs_9",)).fetchall() == []

    fields = ("job_id", "channel", "cause", "kind", "since", "scheduled_at")
    jobs = [
        events.AffectedJob(
            partition=partition_of(event.job_id), namespace="default", **{name: getattr(event, name) for name in fields}
        )
        for event in new_events
    ]  # fmt: skip
    assert recoveries.close_reasons(conn, jobs) == {}
    tocsin.add_runs("failing", [PAST[65]], "scheduled")
    tocsin.db.execute(
        "UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp() WHERE status = 'scheduled';"
        "DELETE FROM dead_runs WHERE scheduled_at > (SELECT max(scheduled_at) FROM runs WHERE status = 'succeeded')"
    )
    reasons = recoveries.close_reasons(conn, jobs)
    assert {job.kind: reason for job, reason in reasons.items()} == {
        "failure": "recovered",
        "backfill": "discarded",
    }


def test_checks_catch_up_and_then_read_no_old_day(tocsin: AgedDeployment, conn: Any) -> None:
    for name in ("daily", "rare"):
        tocsin.job(name, DAILY, task=WORKFLOW, serviceLevel={"succeedWithin": "1h"})
    tocsin.db.execute("UPDATE checks SET checked_to = %s, check_at = %s", (PAST[0] - DAY, TODAY))
    failed = [PAST[5], PAST[90]]
    tocsin.add_runs("daily", [at for at in PAST if at not in failed], "succeeded")
    tocsin.add_runs("daily", failed, "failed")
    tocsin.add_runs("rare", PAST[:1], "succeeded")
    while checks.due(conn, list(tocsin.loop.epochs)):
        checks.check(conn, tocsin.loop.epochs)
    totals = "SELECT sum(checked), sum(breached) FROM level_days GROUP BY job_id ORDER BY 1"
    assert conn.execute(totals).fetchall() == [(1, 0), (120, 2)]

    tocsin.add_repair("daily", PAST[60] + HOUR, "succeeded", failed[0], failed[0])
    tocsin.add_repair("daily", TODAY + MINUTE, "scheduled", failed[1], failed[1])
    tocsin.clock.advance(MINUTE)
    checks.check(conn, tocsin.loop.epochs)
    recovered = conn.execute("SELECT recovered_at FROM breaches ORDER BY scheduled_at").fetchall()
    assert recovered == [(PAST[60] + HOUR + MINUTE,), (None,)]
    assert len(tocsin.request("GET", "/breaches", open="true")["items"]) == 1

    tocsin.db.execute("DELETE FROM breaches")
    tocsin.clock.advance(checks.RELOOK + MINUTE)
    statements: list[str] = []
    with pytest.MonkeyPatch.context() as patch:
        read = checks.named_rows
        patch.setattr(checks, "named_rows", lambda *args: statements.append(args[1]) or read(*args))
        checks.check(conn, tocsin.loop.epochs)
    assert sum("FROM runs" in statement for statement in statements) == 1


@pytest.mark.long
def test_backfill_over_many_days_starts_and_cancels_all_its_runs(tocsin: AgedDeployment, conn: Any) -> None:
    tocsin.job("report", DAILY, concurrency={"overlap": "allow"})
    tocsin.add_runs("report", PAST[::2], "succeeded")
    tocsin.add_runs("report", PAST[1:20:2], "failed")
    backfill = tocsin.backfill("report", PAST[0], PAST[-1], max=100, again="failed")
    ((partition, backfill_id),) = steps.open_backfills(conn, list(tocsin.loop.epochs))
    arguments = tocsin.loop.epochs, partition, backfill_id, timedelta(days=400), tocsin.settings.shards
    assert [steps.step(conn, *arguments).started for _ in range(5)] == [16, 16, 16, 12, 0]
    tocsin.request("POST", f"/backfills/{backfill['backfillId']}/cancel", {})
    steps.step(conn, *arguments)
    cancelled = "SELECT scheduled_at FROM runs WHERE status = 'cancelled' ORDER BY 1"
    assert [at for (at,) in tocsin.db.execute(cancelled)] == PAST[1::2]
    assert steps.open_backfills(conn, list(tocsin.loop.epochs)) == []
