"""One shard's loop on a real database, with a test-controlled coordinator and publisher."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest

from beatshard.firing import ownership, scan_cursor
from beatshard.firing.shard_loop import ShardLoop
from beatshard.publishing.publisher import Batch, Confirmed
from beatshard.services.service_levels import ServiceLevels
from tests.support.builder import Bench, hourly_from
from tests.support.databases import scalar
from tests.support.patience import PATIENCE
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.ids import partition_of
from tocsin.store.shards import connect
from tocsin.store.triggers import broken, firing, partitions
from tocsin.store.triggers.plans import PlanCache


@dataclass
class Given:
    """Coordinator whose partitions the test assigns."""

    partitions: set[int] = field(default_factory=set)
    moving: set[int] = field(default_factory=set)
    node_id: str = "node"
    tick_interval: float = 1.0

    def tick(self) -> None:
        """Do nothing: only the test changes the assignment."""

    def held(self) -> frozenset[int]:
        return frozenset(self.partitions)

    def surplus(self) -> frozenset[int]:
        return frozenset(self.moving & self.partitions)

    def release(self, partitions: Collection[int]) -> None:
        self.partitions -= set(partitions)

    def members(self) -> frozenset[str]:
        return frozenset({self.node_id})

    def close(self) -> None:
        """Do nothing: there is no cluster to leave."""


@dataclass
class Held:
    """Publisher that confirms only on request."""

    batches: list[tuple[Batch, Confirmed]] = field(default_factory=list)
    connected: bool = True
    backlog: int = 0

    def start(self) -> None:
        """Do nothing: there is no thread to start."""

    def publish(self, batch: Batch, confirmed: Confirmed) -> None:
        self.batches.append((batch, confirmed))

    def confirm(self, number: int) -> None:
        batch, confirmed = self.batches[number]
        confirmed(batch)

    def flush(self, timeout: float) -> bool:
        return threading.Event().wait(timeout)  # another shard always has messages in flight

    def close(self) -> None:
        """Do nothing: there is no thread to stop."""

    @property
    def jobs(self) -> list[UUID]:
        return [run.job_id for batch, _ in self.batches for run in batch.runs]


@dataclass
class Stage:
    """The loop under test and its collaborators."""

    bench: Bench
    url: str
    given: Given = field(default_factory=Given)
    publisher: Held = field(default_factory=Held)
    made: list[ShardLoop] = field(default_factory=list)

    def loop(self, **settings: object) -> ShardLoop:
        # Only the test causes watermark writes: a round runs long before the next second.
        made = Settings(database_url=self.url, **settings)  # type: ignore[arg-type]
        self.made.append(ShardLoop(made.shards.shards[0], made, self.given, self.publisher))
        return self.made[-1]

    def give(self, *jobs: UUID) -> None:
        self.given.partitions |= {partition_of(job) for job in jobs}

    def watermark(self, job: UUID) -> tuple[int, datetime | None]:
        row = self.bench.conn.execute(
            "SELECT epoch, nullif(watermark, '-infinity') FROM partitions WHERE partition_id = %s",
            (partition_of(job),),
        ).fetchone()
        assert row is not None
        return row[0], row[1]


@pytest.fixture
def stage(database_url: str) -> Iterator[Stage]:
    with connect(database_url) as conn:
        stage = Stage(Bench(conn), database_url)
        yield stage
        for loop in stage.made:
            loop._forget()


def rounds(loop: ShardLoop, until: Callable[[], bool], count: int = 50) -> None:
    """Run at most `count` rounds, until the condition holds."""
    for _ in range(count):
        loop.run_once(monotonic())
        if until():
            return


def late_jobs(bench: Bench, count: int) -> list[UUID]:
    """Create jobs that were each due once, half a minute ago."""
    then = bench.now() - timedelta(seconds=30)
    return [bench.job(then, schedule={"at": then.isoformat()}) for _ in range(count)]


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE triggers SET spec_id = -1 WHERE job_id = %s",
        "UPDATE triggers SET spec_id = NULL WHERE job_id = %s",
        "UPDATE triggers SET spec_id = -1, limited = true WHERE job_id = %s",
        "WITH gone AS (DELETE FROM jobs WHERE job_id = %s RETURNING job_id)"
        " UPDATE triggers SET limited = true WHERE job_id IN (TABLE gone)",
    ],
)
def test_bad_trigger_is_reported_and_set_aside(stage: Stage, damage: str, caplog) -> None:
    bad, good = late_jobs(stage.bench, 2)
    stage.bench.conn.execute(damage, [bad])
    stage.give(bad, good)
    rounds(stage.loop(), lambda: "triggers_set_aside" in caplog.text and bool(stage.publisher.jobs))
    assert stage.publisher.jobs == [good]
    assert stage.bench.triggers(bad, "fire_at > now()") == [(True,)]
    assert "triggers_set_aside shard=0-1023 count=1" in caplog.text


def test_search_for_bad_triggers_writes_nothing_when_there_are_none(stage: Stage) -> None:
    conn, (job,) = stage.bench.conn, late_jobs(stage.bench, 1)
    owned = {partition_of(job): stage.watermark(job)[0]}
    with conn.transaction():
        assert broken.set_aside(conn, PlanCache(), owned).job_ids == []
        assert scalar(conn, "SELECT pg_current_xact_id_if_assigned()") is None


def test_old_snapshot_hides_no_trigger_and_its_dead_rows_are_not_read(stage: Stage, monkeypatch) -> None:
    conn, loop = stage.bench.conn, stage.loop()
    monkeypatch.setattr(scan_cursor, "OLD_SNAPSHOT", 1)

    def rows_read() -> int:
        """Return the index entries that a look ahead of the loop reads."""
        count = "SELECT pg_stat_get_xact_tuples_returned('triggers_pkey'::regclass)"
        with loop._conn.transaction():
            before = scalar(loop._conn, count)
            loop._look_ahead(loop._conn)
            return scalar(loop._conn, count) - before

    with connect(stage.url) as report:
        report.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        (late,) = late_jobs(stage.bench, 1)
        conn.execute(
            "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
            " SELECT partition_id, now() - interval '1 h', gen_random_uuid(), scheduled_at, 'run', 1"
            " FROM triggers, generate_series(1, 5000); DELETE FROM triggers WHERE kind = 'run'"
        )
        stage.give(late, new := stage.bench.job())
        rounds(loop, lambda: bool(stage.publisher.jobs))
        assert stage.publisher.jobs == [late]
        loop._trigger_cursor._held_since -= timedelta(hours=1)
        assert rows_read() < 100
        loop._trigger_cursor.reset()
        assert rows_read() >= 5000
        conn.execute(
            "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind)"
            " SELECT partition_id, job_id, now(), 'scheduled', 'manual', 1, tier, task_kind FROM jobs WHERE job_id = %s",
            [new],
        )
        conn.execute(
            "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
            " SELECT partition_id, now(), job_id, scheduled_at, 'run', 1 FROM runs WHERE job_id = %s",
            [new],
        )
        loop._look_ahead(loop._conn)
        rounds(loop, lambda: new in stage.publisher.jobs)
        assert stage.publisher.jobs == [late, new]


def test_schedules_of_one_eighth_of_a_second_are_due_together(stage: Stage) -> None:
    second = stage.bench.now().replace(microsecond=0) + timedelta(minutes=10)
    times = [second + timedelta(milliseconds=count) for count in (0, 1, 125, 126)]
    jobs = [stage.bench.job(time, schedule={"at": time.isoformat()}) for time in times]
    look = firing.look_ahead(stage.bench.conn, stage.bench.plans, list(set(map(partition_of, jobs))), 3600)
    delays = [(due.fire_at - second).total_seconds() for due in look.due for _ in range(due.count)]
    assert sorted(delays) == [0, 0.125, 0.125, 0.25]


@pytest.mark.slow
def test_batches_stay_small_when_the_node_is_ahead_of_the_database(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A burst in one transaction would exceed the session's idle timeout and be rolled back."""
    stage.given.partitions = set(range(8))
    loop = stage.loop(fire_batch=200)
    loop.run_once(monotonic())
    loop._offset = stage.bench.now().timestamp() - monotonic() + 600
    loop._due_batches.replace([(monotonic() - 1, partition, 200) for partition in range(8)], monotonic())
    batch_sizes = []
    fire = firing.fire

    def recording_fire(conn, plans, owned, **options):
        batch_sizes.append(len(owned))
        return fire(conn, plans, owned, **options)

    monkeypatch.setattr(firing, "fire", recording_fire)
    while len(batch_sizes) < 24:
        loop._fire(loop._conn)
    assert set(batch_sizes) == {1}


def test_on_time_runs_do_not_wait_behind_late_runs(stage: Stage) -> None:
    late = late_jobs(stage.bench, 60)
    now = stage.bench.now() - timedelta(seconds=1)
    prompt = stage.bench.job(now, schedule={"at": now.isoformat()})
    other_jobs = [job for job in late if partition_of(job) != partition_of(prompt)]
    stage.give(prompt, *other_jobs)
    loop = stage.loop(recovery_rate=5)
    loop.run_once(monotonic())
    assert prompt in stage.publisher.jobs
    assert len(stage.publisher.jobs) <= 1 + 5 + 5, "what is late comes at its own rate"


def test_late_runs_are_eventually_fired(stage: Stage) -> None:
    late = late_jobs(stage.bench, 40)
    stage.give(*late)
    loop = stage.loop(recovery_rate=1000)
    rounds(loop, lambda: len(stage.publisher.jobs) == 40)
    assert sorted(stage.publisher.jobs) == sorted(late)


def test_takeover_in_pages_marks_nothing_before_its_last_page(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The runs of one transaction share one `fired_at`: a page of them says nothing about the rest."""
    monkeypatch.setattr("beatshard.firing.ownership._PAGE", 2)
    at = stage.bench.now()
    job = stage.bench.job()
    stage.bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier,"
        " task_kind, fired_at) SELECT %s, %s, %s + n * interval '1 ms', 'queued', 'schedule', 1, 1, 'default',"
        " 'http', %s FROM generate_series(1, 3) n",
        (partition_of(job), job, at, at),
    )
    stage.give(job)
    loop = stage.loop()
    loop.run_once(monotonic())
    assert [len(batch.runs) for batch, _ in stage.publisher.batches] == [2, 1]
    stage.publisher.confirm(0)
    loop._publishing.write_marks(loop._conn, loop._ownership.owned)
    assert stage.watermark(job)[1] is None or stage.watermark(job)[1] < at
    stage.publisher.confirm(1)
    loop._publishing.write_marks(loop._conn, loop._ownership.owned)
    assert stage.watermark(job)[1] == at


def test_confirms_from_before_an_error_do_not_cost_the_partition_again(stage: Stage) -> None:
    now = stage.bench.now() - timedelta(seconds=1)
    job = stage.bench.job(now, schedule={"at": now.isoformat()})
    stage.give(job)
    loop = stage.loop()
    rounds(loop, lambda: bool(stage.publisher.batches))
    loop._forget()  # as after an error of Postgres
    loop.run_once(monotonic())
    epoch = stage.watermark(job)[0]
    assert len(stage.publisher.batches) == 2, "taken again, published again"
    for number in (0, 1):
        stage.publisher.confirm(number)
        loop._next["mark"] = 0.0
        loop.run_once(monotonic())
        loop.run_once(monotonic())
        assert loop._ownership.owned[partition_of(job)] == epoch == stage.watermark(job)[0]
    assert stage.watermark(job)[1] is not None


def test_node_that_returns_under_another_name_retakes_its_partitions(stage: Stage) -> None:
    """Its thread may have seen neither the end of the membership nor the new one."""
    job = stage.bench.job()
    stage.give(job)
    loop = stage.loop()
    for name in ("node", "another"):
        stage.given.node_id = name
        loop.run_once(monotonic())
        owner = stage.bench.conn.execute(
            "SELECT owner, epoch FROM partitions WHERE partition_id = %s", (partition_of(job),)
        ).fetchone()
        assert owner == (name, loop._ownership.owned[partition_of(job)])


def test_urgent_runs_are_sent_first(stage: Stage) -> None:
    at = stage.bench.now() - timedelta(seconds=1)
    jobs = {
        tier: stage.bench.job(at, schedule={"at": at.isoformat()}, tier=tier)
        for tier in ("batch", "critical")
    }
    stage.give(*jobs.values())
    rounds(stage.loop(), lambda: len(stage.publisher.jobs) == 2)
    assert stage.publisher.jobs == [jobs["critical"], jobs["batch"]]


def test_leaving_waits_only_for_this_shard(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ownership, "_DRAIN", PATIENCE)
    now = stage.bench.now() - timedelta(seconds=1)
    job = stage.bench.job(now, schedule={"at": now.isoformat()})
    stage.give(job)
    loop = stage.loop()
    rounds(loop, lambda: bool(stage.publisher.batches))
    stage.publisher.confirm(0)
    stage.publisher.backlog = 5  # of another shard
    stage.given.moving = set(stage.given.partitions)
    started = monotonic()
    loop.run_once(started)
    assert monotonic() - started < ownership._DRAIN, "it waited for the other shard's messages"
    assert stage.given.partitions == set()
    assert stage.watermark(job)[1] is not None, "what was confirmed is remembered before leaving"


@pytest.mark.slow
def test_node_that_stops_inside_a_transaction_does_not_hold_its_partitions(stage: Stage) -> None:
    """As under SIGSTOP: its locks must fall before a takeover has waited long."""
    job = stage.bench.job()
    stage.give(job)
    loop = stage.loop()
    loop.run_once(monotonic())
    conn = loop._conn
    assert conn is not None
    with conn.transaction(force_rollback=True):
        owned, _ = partitions.check_epochs(conn, loop._ownership.owned)
        assert owned
        stage.bench.conn.execute("SET lock_timeout = '10s'")
        stage.bench.take(partition_of(job), node="other")
        conn.close()
    assert stage.watermark(job)[0] > loop._ownership.owned[partition_of(job)]


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "skip", "queue"])
def test_job_that_runs_every_second_catches_up(stage: Stage, overlap: str) -> None:
    """Whatever its overlap policy: not one scheduled time a look, which would never reach the present."""
    base = stage.bench.now().replace(microsecond=0) - timedelta(seconds=60)
    job = stage.bench.job(
        base,
        schedule={"everySec": 1, "anchor": base.isoformat()},
        concurrency={"overlap": overlap, "max": 1000},
        catchUp="all",
    )
    stage.give(job)
    loop = stage.loop(poll_interval=10)

    def caught_up() -> bool:
        ((due,),) = stage.bench.triggers(job, "scheduled_at")
        return bool(due > stage.bench.now() - timedelta(seconds=1))

    for _ in range(100):
        loop._due_batches.spend(-1000)  # the recovery rate is not under test
        loop.run_once(monotonic())
        if caught_up():
            break
    assert caught_up()
    assert len(stage.bench.runs(job)) >= 60


def missed_minutes(stage: Stage, count: int, **fields: object) -> UUID:
    """Create a job that has missed `count` times yesterday, and whose next time is next year."""
    noon = (
        (stage.bench.now() - timedelta(days=1))
        .astimezone(UTC)
        .replace(hour=12, minute=0, second=0, microsecond=0)
    )
    cron = f"0-{count - 1} 12 {noon.day} {noon.month} *"
    job = stage.bench.job(noon, schedule={"cron": cron, "timeZone": "UTC"}, catchUp="all", **fields)
    stage.give(job)
    return job


@pytest.fixture
def firings(monkeypatch: pytest.MonkeyPatch) -> list[firing.FiringResult]:
    """Results of all firing transactions."""
    results, fire = [], firing.fire

    def recording_fire(*arguments, **options):
        results.append(fire(*arguments, **options))
        return results[-1]

    monkeypatch.setattr(firing, "fire", recording_fire)
    return results


@pytest.mark.parametrize("concurrency", ["allow", "skip", "queue", {"key": "k", "max": 1}], ids=str)
def test_missed_times_take_one_transaction(stage: Stage, firings, concurrency) -> None:
    job = missed_minutes(stage, 20, concurrency=concurrency)
    rounds(stage.loop(), lambda: len(stage.bench.runs(job)) == 20)
    assert [result.due for result in firings] == [20]


def test_missed_times_that_replace_each_other_end_as_punctual_ones_would(stage: Stage) -> None:
    job = missed_minutes(stage, 5, concurrency="cancel_running")
    rounds(stage.loop(), lambda: len(stage.bench.runs(job)) == 5)
    assert stage.bench.runs(job, "status, reason") == [*[("cancelled", "replaced")] * 4, ("queued", None)]


@pytest.mark.parametrize("overlap", ["allow", "queue"])
def test_missed_times_obey_the_recovery_rate(stage: Stage, firings, overlap: str) -> None:
    missed_minutes(stage, 20, concurrency=overlap)
    rounds(stage.loop(recovery_rate=5), lambda: bool(firings))
    assert firings[0].due == 5


CLOCK = """
CREATE OR REPLACE FUNCTION moved.clock_timestamp() RETURNS timestamptz LANGUAGE sql
AS $$ SELECT pg_catalog.clock_timestamp() + interval '{} s' $$
"""


def test_clock_jumps_are_logged(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    conn = stage.bench.conn
    conn.execute("CREATE SCHEMA moved")
    conn.execute(CLOCK.format(0))
    conn.execute(f'ALTER DATABASE "{conn.info.dbname}" SET search_path = moved, pg_catalog, public')
    loop = stage.loop()
    for shift in (0, 0, -3600, -3600, 1800):
        conn.execute(CLOCK.format(shift))
        loop._next["locations"] = 0.0
        loop.run_once(monotonic())
    messages = [record.getMessage() for record in caplog.records if "clock_jumped" in record.getMessage()]
    jumps = [float(text.split("by_s=")[1].split(":")[0]) for text in messages]
    assert jumps == [pytest.approx(-3600, abs=300), pytest.approx(5400, abs=300)]
    assert "no schedule fires" in messages[0]


def test_first_shard_without_partitions_is_maintained_by_one_node(stage: Stage) -> None:
    settings = Settings(database_url=f"first={stage.url},0-1023={stage.url}_other,spare={stage.url}_spare")
    first, _, spare = (
        ShardLoop(shard, settings, stage.given, stage.publisher) for shard in settings.shards.shards
    )
    assert not first.owns_first
    stage.given.partitions = {0}
    assert (first.owns_first, spare.owns_first) == (True, False)


def test_breaches_are_found_in_the_partitions_of_the_node(stage: Stage) -> None:
    """Also when a check fails, the next one is made."""
    then = stage.bench.now() - timedelta(minutes=5)
    jobs = [stage.bench.job(then, schedule="* * * * *") for _ in range(2)]
    other_partitions = {partition_of(job) for job in jobs[1:]} - {partition_of(jobs[0])}
    for job in jobs:
        stage.bench.conn.execute(
            "INSERT INTO checks VALUES (%s, %s, 'start', 1000000, %s, now())",
            (partition_of(job), job, then - timedelta(minutes=1)),
        )
    stage.give(jobs[0])
    loop = stage.loop()
    alerts = ServiceLevels([loop], loop._settings)
    assert alerts.run_once() == 0, "the node owns no partition yet"
    loop._ownership.sync(stage.bench.conn)
    alerts._connections.to(loop.shard).close()
    assert alerts.run_once() == 2 - len(other_partitions)
    assert alerts.run_once() == 0
    rows = stage.bench.conn.execute("SELECT cause, scheduled_at FROM breaches").fetchall()
    assert rows == [("late_node", then)] * (2 - len(other_partitions))
    alerts._connections.to(loop.shard).close()


def test_burst_is_not_read_again_until_it_is_fired(stage: Stage) -> None:
    now = stage.bench.now()
    job = stage.bench.job(now + timedelta(hours=1), schedule=hourly_from(now))
    stage.give(job)
    loop = stage.loop()
    loop.run_once(monotonic())
    stage.bench.conn.execute("UPDATE triggers SET fire_at = now(), scheduled_at = now()")
    stage.publisher.backlog = 1_000_000  # nothing is fired meanwhile
    assert loop.run_once(monotonic() + 2).looked
    loop._look_took = 100.0
    assert not loop.run_once(monotonic() + 4).looked
    stage.publisher.backlog = 0
    while not stage.publisher.jobs:
        assert not loop.run_once(monotonic() + 4).looked
    assert stage.publisher.jobs == [job]
    assert loop.run_once(monotonic() + 4).looked


def test_woken_loop_reads_only_new_triggers_and_forgets_no_other(stage: Stage) -> None:
    now = stage.bench.now()
    soon, due = now + timedelta(seconds=50), now - timedelta(seconds=1)
    known = stage.bench.job(soon, schedule=hourly_from(soon))
    new = stage.bench.job(due + timedelta(hours=1), schedule=hourly_from(due))
    stage.give(known, new)
    loop = stage.loop(look_ahead=60, poll_interval=10)
    loop.run_once(began := monotonic())
    with connect(stage.url) as writer, writer.transaction():
        writer.execute(
            "UPDATE triggers SET fire_at = %s, scheduled_at = %s WHERE job_id = %s", (due, due, new)
        )
        loop.wake()
        assert loop.run_once(began + 1).looked  # before the commit
    loop._new_look_took, loop._new_looked_at = 0.0, began
    loop.wake()
    loop.run_once(began + 1)
    assert stage.publisher.jobs == [new]
    assert loop._due_batches.wake_at(began) == pytest.approx(began + 50, abs=20)


def test_large_burst_is_planned_in_batches(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin.store.triggers.firing.MAX_PLANS_AHEAD", 1)
    past = stage.bench.now() - timedelta(seconds=5)
    jobs = [
        stage.bench.job(past + timedelta(hours=1, seconds=number), schedule=hourly_from(past))
        for number in range(3)
    ]
    stage.give(*jobs)
    loop = stage.loop()
    loop.run_once(monotonic())
    stage.bench.conn.execute(
        "UPDATE triggers SET fire_at = fire_at - '1h'::interval, scheduled_at = scheduled_at - '1h'::interval"
    )
    planned, plan = [], loop._plans._plan
    monkeypatch.setattr(loop._plans, "_plan", lambda key, now: planned.append(key[1]) or plan(key, now))
    stage.publisher.backlog = 1_000_000  # nothing is fired meanwhile
    loop.run_once(monotonic() + 2)
    assert planned == [past]
    stage.publisher.backlog = 0
    rounds(loop, lambda: len(stage.publisher.jobs) == 3)
    assert set(stage.publisher.jobs) == set(jobs)
