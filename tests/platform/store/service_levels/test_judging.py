"""Service levels: each outcome of a scheduled time, judged from the records that it leaves."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

import pytest

from tests.support.builder import TASK, Bench
from tocsin.ids import partition_of
from tocsin.model.job import JobDocument
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef
from tocsin.store.service_levels import checks
from tocsin.store.shards import engine_for

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
LEVELS = {"startWithin": "5m", "succeedWithin": "2h"}


@pytest.fixture
def hour(bench: Bench) -> datetime:
    """The scheduled time of most runs: some hours ago."""
    return bench.now().replace(minute=0, second=0, microsecond=0) - 5 * HOUR


class Watched:
    """A job with a service level whose checks begin before its oldest run."""

    def __init__(self, bench: Bench, url: str, name: str, since: datetime, **document: Any) -> None:
        self.bench, self.url = bench, url
        fields = {"schedule": "0 * * * *", "serviceLevel": LEVELS, **document}
        doc = JobDocument.model_validate({"name": name, "task": TASK, **fields})
        with engine_for(url).begin() as conn:
            self.id: UUID = jobs.create(conn, doc, "default").job_id
        self.ref = JobRef(partition=partition_of(self.id), namespace="default", job_id=self.id)
        self.key = (partition_of(self.id), self.id)
        bench.take(self.key[0])
        bench.conn.execute(
            "UPDATE checks SET checked_to = %s, check_at = now() WHERE job_id = %s", (since, self.id)
        )

    def run(
        self,
        at: datetime,
        status: str,
        start: timedelta | None = None,
        end: timedelta | None = None,
        **more: Any,
    ) -> None:
        """Add a run that started and ended at these offsets from its scheduled time."""
        row = {
            "partition_id": self.key[0],
            "job_id": self.id,
            "scheduled_at": at,
            "status": status,
            "origin": "schedule",
        }
        row |= {"job_version": 1, "tier": "default", "task_kind": "http", "attempt": 1, "fired_at": at}
        row |= {"started_at": start and at + start, "finished_at": end and at + end, **more}
        row["lease_token"] = uuid4() if status == "running" else None
        row.setdefault("created_at", row["fired_at"])
        names, values = ", ".join(row), ", ".join(["%s"] * len(row))
        self.bench.conn.execute(f"INSERT INTO runs ({names}) VALUES ({values})", list(row.values()))

    def pending(self, at: datetime | None) -> None:
        self.bench.conn.execute(
            "UPDATE triggers SET scheduled_at = %s, fire_at = %s WHERE job_id = %s", (at, at, self.id)
        )

    def breaches(self) -> list[tuple[Any, ...]]:
        return self.bench.conn.execute(
            "SELECT level, scheduled_at, count, cause FROM breaches WHERE job_id = %s ORDER BY scheduled_at, level",
            (self.id,),
        ).fetchall()

    def days(self) -> dict[str, tuple[int, int, int]]:
        """Return checked, breached and excused times by level."""
        rows = self.bench.conn.execute(
            "SELECT level, sum(checked)::int, sum(breached)::int, sum(excused)::int FROM level_days WHERE job_id = %s GROUP BY 1",
            (self.id,),
        )
        return {level: tuple(counts) for level, *counts in rows.fetchall()}


def judge(bench: Bench) -> dict[str, int]:
    """Check everything that is due, as a node does."""
    total: dict[str, int] = {}
    while partitions := checks.due(bench.conn, list(bench.owned)):
        for level, count in checks.check(
            bench.conn, {p: bench.owned[p] for p in partitions}
        ).breached.items():
            total[level] = total.get(level, 0) + count
    return total


S, W = timedelta(seconds=1), timedelta(minutes=6)
# Status, start and end after the scheduled time, further columns; then the causes of the breaches.
OUTCOMES: list[tuple[str, str, timedelta | None, timedelta | None, dict[str, Any], dict[str, str]]] = [
    ("kept", "succeeded", S, HOUR, {}, {}),
    ("retried-in-time", "succeeded", S, HOUR, {"attempt": 3}, {}),
    ("late-start", "succeeded", W, HOUR, {}, {"start": "late_worker"}),
    ("late-success", "succeeded", S, 3 * HOUR, {}, {"succeed": "running"}),
    ("late-node", "succeeded", 3 * HOUR, 4 * HOUR, {"late": 3 * HOUR}, {"start": "late_node", "succeed": "late_node"}),
    ("hanging", "running", S, None, {}, {"succeed": "running"}),
    ("retrying", "scheduled", S, None, {}, {"succeed": "retrying"}),
    ("failed", "failed", S, HOUR, {"reason": "http_status"}, {"succeed": "http_status"}),
    ("no-worker", "queued", None, None, {}, {"start": "late_worker", "succeed": "late_worker"}),
    ("held", "waiting", None, None, {"reason": "limit"}, {"start": "limit", "succeed": "limit"}),
    ("skipped", "skipped", None, S, {"reason": "overlap"}, {"start": "overlap", "succeed": "overlap"}),
]  # fmt: skip


def test_every_outcome_is_judged_once(bench: Bench, database_url: str, hour: datetime) -> None:
    watched: dict[str, Watched] = {}
    for name, status, start, end, more, _ in OUTCOMES:
        job = watched[name] = Watched(bench, database_url, name, hour - MINUTE)
        late = {"fired_at": hour + more["late"]} if "late" in more else {}
        job.run(
            hour, status, start, end, **{key: value for key, value in more.items() if key != "late"}, **late
        )
    expected = {name: causes for name, *_, causes in OUTCOMES}
    total = judge(bench)
    assert {
        name: {level: cause for level, _, _, cause in job.breaches()} for name, job in watched.items()
    } == expected
    assert total == {
        level: sum(level in causes for causes in expected.values()) for level in ("start", "succeed")
    }
    for name, job in watched.items():
        assert job.days() == {
            level: (1, int(level in expected[name]), 0) for level in ("start", "succeed")
        }, name
    bench.conn.execute("UPDATE checks SET check_at = now()")
    assert judge(bench) == {}
    assert bench.conn.execute("SELECT count(*) FROM checks WHERE check_at <= now()").fetchone() == (0,)


def test_times_without_a_run(bench: Bench, database_url: str, hour: datetime) -> None:
    """A pending time is late, a gap is missed; a planned gap, a pause and maintenance are excused."""
    bench.conn.execute("ALTER TABLE gaps ADD COLUMN IF NOT EXISTS reason TEXT")

    def gap(job: Watched, count: int, reason: str | None = None) -> None:
        bench.conn.execute(
            "INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version, reason)"
            " VALUES (%s, %s, %s, %s, %s, false, 1, %s)",
            (*job.key, hour, hour + (count - 1) * HOUR, count, reason),
        )

    late = Watched(bench, database_url, "late", hour - MINUTE)
    late.pending(hour)
    paused = Watched(bench, database_url, "paused", hour - MINUTE)
    gap(paused, 2, "paused")
    unfired = Watched(bench, database_url, "paused-without-records", hour - MINUTE, paused=True)
    assert judge(bench) == {"start": 1, "succeed": 1}
    assert late.breaches() == [(level, hour, 1, "late_node") for level in ("start", "succeed")]
    assert paused.breaches() == unfired.breaches() == []
    assert paused.days() == {"start": (0, 0, 2), "succeed": (0, 0, 2)}
    assert unfired.days() == {}

    # The node is back and drops three times, of which one was counted.
    late.pending(hour + 6 * HOUR)
    gap(late, 3)
    late.run(hour + 3 * HOUR, "succeeded", S, MINUTE)
    bench.conn.execute("UPDATE checks SET check_at = now()")
    assert judge(bench) == {"start": 2, "succeed": 2}
    assert late.breaches() == [(level, hour, 3, "missed") for level in ("start", "succeed")]
    assert late.days()["start"] == (4, 3, 0)


def test_maintenance_excuses_times_that_it_delays(bench: Bench, database_url: str, hour: datetime) -> None:
    job = Watched(bench, database_url, "halted", hour - MINUTE)
    job.pending(hour + HOUR)
    job.run(hour, "failed", S, MINUTE, reason="timeout")
    bench.conn.execute("UPDATE shard_identity SET halted_at = %s", (hour + MINUTE,))
    assert judge(bench) == {"succeed": 1}
    assert job.days() == {"start": (1, 0, 1), "succeed": (1, 1, 1)}
    bench.conn.execute(
        "UPDATE shard_identity SET halted_at = NULL, last_halted_at = halted_at, resumed_at = %s",
        (hour + 3 * HOUR,),
    )
    job.pending(hour + 6 * HOUR)
    job.run(hour + 2 * HOUR, "succeeded", HOUR, HOUR + MINUTE, fired_at=hour + 3 * HOUR)
    bench.conn.execute("UPDATE checks SET check_at = now()")
    assert judge(bench) == {}
    assert job.days() == {"start": (1, 0, 2), "succeed": (2, 1, 1)}


def test_breach_recovers_and_edits_keep_the_checks(bench: Bench, database_url: str, hour: datetime) -> None:
    job = Watched(bench, database_url, "slow", hour - MINUTE, serviceLevel={"succeedWithin": "1h"})
    job.run(hour, "running", S)
    assert judge(bench) == {"succeed": 1}
    bench.conn.execute(
        "UPDATE runs SET status = 'succeeded', lease_token = NULL, finished_at = %s", (hour + 3 * HOUR,)
    )
    bench.conn.execute("UPDATE breaches SET look_at = now()")
    assert judge(bench) == {}
    assert bench.conn.execute("SELECT recovered_at, look_at FROM breaches").fetchall() == [
        (hour + 3 * HOUR, None)
    ]

    def edit(**changes: Any) -> list[tuple[Any, ...]]:
        with engine_for(database_url).begin() as conn:
            job_edits.edit(conn, job.ref, lambda document: {**document, **changes})
        return bench.conn.execute(
            "SELECT level, within_us / 1000000, checked_to FROM checks ORDER BY 1"
        ).fetchall()

    assert edit(serviceLevel={"succeedWithin": "30m"}) == [("succeed", 1800, hour)]
    (start, within, since), _ = edit(serviceLevel=LEVELS)
    assert (start, within, since > hour) == ("start", 300, True)
    assert edit(serviceLevel=None) == []
    edit(serviceLevel=LEVELS)
    with engine_for(database_url).begin() as conn:
        job_edits.remove(conn, job.ref)
    judge(bench)
    assert bench.conn.execute("SELECT count(*) FROM checks").fetchone() == (0,)


def test_many_times_are_judged_in_order(
    bench: Bench, database_url: str, hour: datetime, monkeypatch: pytest.MonkeyPatch
) -> None:
    """More than fit into one transaction, with jitter and another node's partitions."""
    monkeypatch.setattr(checks, "TIMES", 3)
    job = Watched(bench, database_url, "often", hour - MINUTE, schedule={"every": "1m", "jitter": "30s"})
    job.pending(hour + 60 * MINUTE)
    for minute in range(20):
        job.run(hour + minute * MINUTE, "succeeded", timedelta(minutes=5 if minute % 2 else 7), 8 * MINUTE)
    stale = {partition: epoch - 1 for partition, epoch in bench.owned.items()}
    assert checks.check(bench.conn, stale).fenced == [job.key[0]]
    assert job.days() == {}
    assert judge(bench) == {"start": 11, "succeed": 1}
    assert job.days() == {"start": (21, 11, 0), "succeed": (21, 1, 0)}


@pytest.fixture(autouse=True)
def disposed(database_url: str) -> Iterator[None]:
    yield
    engine_for(database_url).dispose()


def test_times_count_again_when_an_exclusion_is_removed(
    bench: Bench, database_url: str, hour: datetime
) -> None:
    zone = f"Etc/GMT{bench.now().hour - 12:+}"  # in which it is about noon
    schedule = {"cron": "0 * * * *", "timeZone": zone, "except": {"dates": [f"{hour + 5 * HOUR:%F}"]}}
    job = Watched(
        bench, database_url, "holiday", hour - HOUR, schedule=schedule, serviceLevel={"startWithin": "5m"}
    )
    bench.conn.execute(
        "INSERT INTO gaps VALUES (%s, %s, %s, %s, 16, false, 1, now(), 'excluded')",
        (*job.key, hour, hour + 15 * HOUR),
    )
    judge(bench)
    assert job.days() == {"start": (0, 0, 16)}
    with engine_for(database_url).begin() as conn:
        job_edits.edit(conn, job.ref, lambda document: document | {"schedule": "0 * * * *"})
    judge(bench)
    last, count = bench.conn.execute("SELECT last_at, count FROM gaps").fetchone()
    assert last <= bench.now()
    assert job.days() == {"start": (0, 0, count)}
    assert bench.conn.execute("SELECT checked_to FROM checks").fetchall() == [(last,)]
