"""Runs that share a concurrency limit wait and continue in order of scheduled time; shards play no role here."""

from __future__ import annotations

from contextlib import closing
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest
from pydantic import ValidationError

from beatshard.services.permits import PermitGranter
from tests.platform.store.calls import after_commit
from tests.support.builder import TASK, Bench
from tests.support.notified_team import FakeLoop
from tests.support.run_states import set_status
from tocsin.clock import from_micros
from tocsin.config.settings import Settings
from tocsin.ids import RunKey, partition_of
from tocsin.model.job import JobDocument
from tocsin.model.policy import WaitingRun, effective_rank, grant
from tocsin.store.concurrency import permits, queue
from tocsin.store.concurrency.holders import Holders
from tocsin.store.shards import connect
from tocsin.store.triggers.firing import FiringResult, fire


def runs(*wanted: tuple[str, int | None, int | None]) -> list[WaitingRun]:
    """Build waiting runs from (limit name, `most`, `per_minute`); a run's index is its scheduled time."""
    return [
        WaitingRun(
            key=RunKey(UUID(int=0), number),
            limit_key=gate,
            most=most,
            per_minute=rate,
            requested_at=from_micros(number),
        )
        for number, (gate, most, rate) in enumerate(wanted)
    ]


@pytest.mark.parametrize(
    ("waiting", "live", "begun", "team", "expected"),
    [
        (runs(*[("a", 2, None)] * 3), {}, {}, None, [0, 1]),
        (runs(*[("a", 2, None)] * 3), {"a": 2}, {}, None, []),
        (runs(("a", 1, None), ("b", 1, None)), {"a": 1}, {}, None, [1]),
        # A run with a stricter limit than the others must not starve.
        (runs(("a", 1, None), ("a", 5, None)), {"a": 1}, {}, None, []),
        (runs(*[("a", None, 3)] * 5), {}, {"a": 1}, None, [0, 1]),
        (runs(*[("a", None, None)] * 4), {}, {}, 3, [0, 1, 2]),
        (runs(*[("a", None, None)] * 4), {}, {}, 0, []),
    ],
)
def test_waiting_runs_are_admitted_within_their_limits(
    waiting: list[WaitingRun],
    live: dict[str, int],
    begun: dict[str, int],
    team: int | None,
    expected: list[int],
) -> None:
    assert [run.key.scheduled_us for run in grant(waiting, live, begun, team)] == expected


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ({"key": "k", "max": 5}, ("queue", 5, None)),
        ({"key": "k"}, ("queue", 1, None)),
        ({"key": "k", "perMinute": 60}, ("allow", 1, 60)),
        ({"key": "k", "perMinute": 60, "max": 2}, ("queue", 2, 60)),
        ({"perMinute": 60}, ("allow", 1, 60)),
    ],
)
def test_concurrency_key_is_parsed(written: dict[str, Any], read: tuple[str, int, int | None]) -> None:
    concurrency = JobDocument.model_validate({"name": "n", "task": TASK, "concurrency": written}).concurrency
    assert (concurrency.overlap, concurrency.max, concurrency.per_minute) == read


@pytest.mark.parametrize(
    "written",
    [
        {"key": "k", "overlap": "skip"},
        {"key": "k", "overlap": "allow"},
        {"perMinute": 5, "overlap": "cancel_running"},
        {"key": "two words", "max": 1},
    ],
)
def test_invalid_concurrency_is_rejected(written: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        JobDocument.model_validate({"name": "n", "task": TASK, "concurrency": written})


def due(bench: Bench, **concurrency: Any) -> Any:
    """A job that is due once, half a minute ago."""
    base = bench.now() - timedelta(seconds=30)
    return bench.job(base, schedule={"at": base.isoformat()}, concurrency=concurrency)


def fired(bench: Bench, **more: Any) -> FiringResult:
    return fire(bench.conn, bench.plans, bench.owned, limit=100, **more)


def test_run_with_a_key_waits_and_continues_with_its_permit(bench: Bench) -> None:
    jobs = [due(bench, key="host", max=1) for _ in range(3)]
    done = fired(bench)
    assert (done.runs, done.awaiting_permit) == ([], 3)
    assert [bench.runs(job, "status, reason, attempt, fired_at") for job in jobs] == [
        [("waiting", "limit", 0, None)]
    ] * 3
    assert queue.limit_keys(bench.conn) == ["default/host"]
    waiting = queue.heads(bench.conn, ["default/host"], 10).waiting
    assert [run.key.job_id for run in waiting] == jobs, "the oldest first"

    (first,) = permits.grant_next(bench.conn, "default", [], waiting, None)
    assert permits.grant_next(bench.conn, "default", [], waiting[1:], None) == []
    queue.admit(bench.conn, [first])
    queue.admit(bench.conn, [first])  # admitting is idempotent
    (sent,) = fired(bench).runs
    assert (sent.job_id, sent.attempt) == (jobs[0], 1)
    assert bench.runs(jobs[0], "status, reason, attempt") == [("queued", None, 1)]

    bench.conn.execute(f"{set_status('succeeded')} WHERE job_id = %s", (jobs[0],))
    held = permits.held(bench.conn, "default")
    assert queue.states(bench.conn, [first]) == {first: (True, None, False, None, None, None)}
    assert permits.grant_next(bench.conn, "default", held, waiting[1:], None) == [waiting[1].key]


def test_regranted_permit_is_not_revoked(bench: Bench) -> None:
    """Two nodes at once: the slower one has seen a run end, which by now runs again."""
    due(bench, key="host", max=1)
    fired(bench)
    waiting = queue.heads(bench.conn, ["default/host"], 10).waiting
    permits.grant_next(bench.conn, "default", [], waiting, None)
    seen = permits.held(bench.conn, "default")
    permits.grant_next(bench.conn, "default", seen, [], None)
    assert permits.grant_next(bench.conn, "default", [], waiting, None) == [waiting[0].key]
    permits.grant_next(bench.conn, "default", seen, [], None)
    assert len(permits.held(bench.conn, "default")) == 1


def test_team_quota_applies_to_all_its_jobs(bench: Bench) -> None:
    plain, queued = due(bench), due(bench, overlap="queue")
    assert fired(bench, teams=["other"]).awaiting_permit == 0
    assert [bench.runs(job, "status") for job in (plain, queued)] == [[("queued",)]] * 2

    plain, queued, skipping = due(bench), due(bench, overlap="queue"), due(bench, overlap="skip")
    assert fired(bench, teams=["*"]).awaiting_permit == 3
    assert [bench.runs(job, "status, attempt, reason") for job in (plain, queued, skipping)] == [
        [("waiting", 0, "limit")], [("scheduled", 1, "limit")], [("scheduled", 1, "limit")],
    ]  # fmt: skip
    waiting = queue.heads(bench.conn, ["default/"], 10).waiting
    assert [run.most for run in waiting] == [None] * 3, "the job's own limit is not the team's"
    granted = permits.grant_next(bench.conn, "default", [], waiting, 2)
    queue.admit(bench.conn, granted)
    sent = fired(bench, teams=["*"])
    assert ({run.job_id for run in sent.runs}, sent.awaiting_permit) == ({plain, queued}, 0)
    assert {run.attempt for run in sent.runs} == {1}


def test_run_that_was_cancelled_while_it_waited_leaves_the_queue(bench: Bench) -> None:
    job = due(bench, key="host", max=1)
    fired(bench)
    bench.conn.execute(f"{set_status('cancelled')} WHERE job_id = %s", (job,))
    heads = queue.heads(bench.conn, ["default/host"], 10)
    assert (heads.waiting, len(heads.gone)) == ([], 1)
    queue.admit(bench.conn, heads.gone)
    assert bench.triggers(job) == [], "it is not sent"
    assert queue.limit_keys(bench.conn) == []


def test_retry_keeps_its_permit_and_a_manual_run_requests_one(bench: Bench) -> None:
    job = due(bench, key="host", max=1)
    fired(bench)
    heads = queue.heads(bench.conn, ["default/host"], 10).waiting
    queue.admit(bench.conn, permits.grant_next(bench.conn, "default", [], heads, None))
    fired(bench)
    # Its attempt has failed.
    bench.conn.execute(f"{set_status('scheduled')}, reason = 'http_status'")
    scheduled_at = bench.now()
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind)"
        " VALUES (%s, %s, %s, 'scheduled', 'manual', 1, 'default', 'http')",
        (partition_of(job), job, scheduled_at),
    )
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)"
        " SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', 1, attempt + 1 FROM runs"
    )
    done = fired(bench)
    assert ([run.attempt for run in done.runs], done.awaiting_permit) == ([2], 1)
    assert [row[0] for row in bench.runs(job, "status")] == ["queued", "waiting"]


def test_newest_run_replaces_earlier_runs(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = bench.job(
        base, schedule={"everySec": 1, "anchor": base.isoformat()}, concurrency={"overlap": "cancel_running"}
    )

    def fire_at(second: int) -> FiringResult:
        at = base + timedelta(seconds=second)
        bench.conn.execute("UPDATE triggers SET fire_at = %s, scheduled_at = %s", (at, at))
        return fired(bench)

    assert len(fire_at(0).runs) == 1
    assert len(fire_at(1).runs) == 1, "no worker had the first one yet: it makes room at once"
    bench.conn.execute(
        "UPDATE runs SET status = 'running', lease_owner = 'w', lease_token = gen_random_uuid() WHERE status = 'queued'"
    )
    assert fire_at(2).waiting == 1
    assert fire_at(3).waiting == 1
    assert bench.runs(job, "status, reason, cancel_requested") == [
        ("cancelled", "replaced", True),
        ("running", "replaced", True),
        ("skipped", "replaced", True),
        ("waiting", None, False),
    ]


def test_queue_one_lets_one_run_wait(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = bench.job(
        base, schedule={"everySec": 1, "anchor": base.isoformat()}, concurrency={"overlap": "queue_one"}
    )
    for second in range(4):
        at = base + timedelta(seconds=second)
        bench.conn.execute("UPDATE triggers SET fire_at = %s, scheduled_at = %s", (at, at))
        fired(bench)
    assert [row[0] for row in bench.runs(job, "status")] == ["queued", "waiting", "skipped", "skipped"]


def test_concurrent_nodes_do_not_both_grant_the_last_permit(bench: Bench, database_url: str) -> None:
    first, second = runs(*[("default/host", 1, None)] * 2)

    def grant_second() -> list[RunKey]:
        with connect(database_url) as conn, conn.transaction():
            return permits.grant_next(conn, "default", [], [second], None)

    assert (
        after_commit(
            bench.conn, lambda: permits.grant_next(bench.conn, "default", [], [first], None), grant_second
        )
        == []
    )
    assert [permit.key for permit in permits.held(bench.conn, "default")] == [first.key]


def test_permit_does_not_send_a_run_that_no_longer_waits_for_it(bench: Bench) -> None:
    """The run was cancelled and then repeated by a backfill, which gives it a trigger of its own."""
    job = due(bench, key="host", max=1)
    fired(bench)
    (run,) = queue.heads(bench.conn, ["default/host"], 10).waiting
    bench.conn.execute(f"{set_status('scheduled')}, reason = NULL")
    queue.admit(bench.conn, [run.key])
    assert bench.triggers(job) == []


def test_slow_node_does_not_release_a_run_that_has_given_up_its_permit(bench: Bench) -> None:
    job = due(bench, key="host", max=1)
    fired(bench)
    (run,) = queue.heads(bench.conn, ["default/host"], 10).waiting
    permits.grant_next(bench.conn, "default", [], [run], None)
    held = permits.held(bench.conn, "default")
    unreleased = Holders(held, queue.states(bench.conn, [run.key])).unreleased
    queue.admit(bench.conn, [run.key], unreleased)
    fired(bench)
    assert queue.withdraw(bench.conn, [run.key], {run.key: run.limit_key}) == 1
    queue.admit(bench.conn, [run.key], unreleased)
    assert bench.runs(job, "status, attempt") == [("waiting", 0)]
    assert Holders(held, queue.states(bench.conn, [run.key])).ended == held


def test_permit_that_the_previous_release_has_ended_is_not_counted_forever(bench: Bench) -> None:
    first, second = runs(*[("default/host", None, 1)] * 2)
    permits.grant_next(bench.conn, "default", [], [first], None)
    assert permits.grant_next(bench.conn, "default", [], [second], None) == []
    bench.conn.execute("UPDATE permits SET ended = true")
    assert permits.grant_next(bench.conn, "default", [], [second], None) == [second.key]


def test_replacement_takes_over_the_place_in_the_queue_for_permits(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=60)
    schedule = {"everySec": 40, "anchor": base.isoformat()}
    job = bench.job(base, schedule=schedule, concurrency={"overlap": "cancel_running"})
    other = due(bench)
    for _ in range(2):
        fired(bench, teams=["*"])
    assert bench.runs(job, "status") == [("cancelled",), ("scheduled",)]
    assert [run.key.job_id for run in queue.heads(bench.conn, ["default/"], 10).waiting] == [job, other]


def test_run_without_a_worker_does_not_keep_the_rate_of_its_team(
    bench: Bench, database_url, tmp_path
) -> None:
    (policy := tmp_path / "policy.yaml").write_text("quotas: {default: {runsPerMinute: 1}}")
    settings = Settings(database_url=database_url, policy_file=str(policy))
    jobs = due(bench), due(bench)
    loop = FakeLoop(settings.shards.shards[0], {permits.home_of("default"): 1})

    def statuses() -> list[str]:
        with closing(PermitGranter([loop], settings)) as granter:
            for _ in range(3):
                fired(bench, teams=["*"])
                granter.run_round()
        return [status for job in jobs for (status,) in bench.runs(job, "status")]

    assert statuses() == ["queued", "waiting"]
    assert permits.recent_runs(bench.conn, "default") == 1
    bench.conn.execute("UPDATE permits SET granted_at = granted_at - interval '61 s'")
    assert statuses() == ["waiting", "queued"]


@pytest.mark.parametrize(
    ("concurrency", "quota"),
    [({"key": "api", "perMinute": 1}, "{}"), ({"key": "api", "max": 1}, "{}"), ({}, "{runsAtOnce: 1}")],
    ids=["rate", "max", "quota"],
)
def test_runs_without_a_worker_let_others_pass_and_keep_their_order(
    bench: Bench, database_url, tmp_path, monkeypatch, concurrency, quota
) -> None:
    monkeypatch.setattr("beatshard.services.permits.SERVED_INTERVAL", 0)
    monkeypatch.setattr("beatshard.services.permits.MAX_WAITING_RUNS", 2)
    (policy := tmp_path / "policy.yaml").write_text(f"quotas: {{default: {quota}}}")
    settings = Settings(database_url=database_url, policy_file=str(policy))
    *abandoned, healthy, later = [due(bench, **concurrency) for _ in range(7)]
    bench.conn.execute("UPDATE jobs SET pool = 'gpu' WHERE job_id = ANY(%s)", (abandoned,))
    bench.conn.execute("UPDATE jobs SET tier = 'batch' WHERE job_id = ANY(%s)", ([healthy, later],))
    bench.conn.execute(
        "INSERT INTO workers (worker_id, tiers, slots, expires_at) VALUES ('w', '{batch}', 1, 'infinity')"
    )
    loop = FakeLoop(settings.shards.shards[0], {permits.home_of("default"): 1})

    def queued_jobs(*served: str) -> list[Any]:
        bench.conn.execute("UPDATE workers SET queues = %s", ([f"tocsin.{name}" for name in served],))
        for _ in range(8):
            fired(bench, teams=[] if concurrency else ["*"])
            granter.run_round()
        return [job for job in (*abandoned, healthy, later) if bench.runs(job, "status") == [("queued",)]]

    with closing(PermitGranter([loop], settings)) as granter:
        assert queued_jobs() == abandoned[:1]
        assert queued_jobs("batch") == [healthy]
        assert queued_jobs() == abandoned[:1], "without any worker, all runs are in their old places"
        assert queued_jobs("batch") == [healthy]
        assert queued_jobs("batch", "default.gpu") == abandoned[:1]
        assert queued_jobs("batch") == [healthy]
        # An edit that has skipped the locked row of its run.
        assert queued_jobs("batch", "default") == [healthy]
        bench.conn.execute("UPDATE jobs SET pool = 'default' WHERE job_id = %s", (abandoned[1],))
        monkeypatch.setattr("beatshard.services.permits.RESTORE_INTERVAL", 1e-9)
        assert queued_jobs("batch", "default") == abandoned[1:2]


def test_workflow_without_a_worker_keeps_its_place(bench: Bench) -> None:
    jobs = [due(bench, key="customer", max=1) for _ in range(2)]
    fired(bench)
    bench.conn.execute("UPDATE runs SET task_kind = 'workflow' WHERE job_id = %s", (jobs[0],))
    served = ["/default/other"]
    assert queue.rerank(bench.conn, ["default/customer"], served, 0) == 1
    waiting = queue.heads(bench.conn, ["default/customer"], 10).waiting
    ranks = [(run.key.job_id, run.rank, effective_rank(run.rank, run.queue, served)) for run in waiting]
    assert ranks == [(jobs[0], 1, 1), (jobs[1], 4, 4)]


def test_run_that_the_previous_release_adds_to_the_queue_has_the_rank_of_its_tier(bench: Bench) -> None:
    bench.job(tier="critical")
    bench.conn.execute(
        "INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, requested_at)"
        " SELECT partition_id, job_id, at, 'default/host', nullif(at, now())"
        " FROM jobs, unnest(ARRAY['epoch', now()]) AS at"
    )
    assert bench.conn.execute("SELECT rank FROM gate_queue ORDER BY 1").fetchall() == [(-1,), (0,)]
