"""A run that a worker has prepared is invisible before its time, and every acknowledged change of its job wins."""

from __future__ import annotations

from datetime import timedelta
from uuid import UUID, uuid4

import pytest
from msgspec.structs import asdict

from tests.e2e.combined.deployment import HOUR, MINUTE, SECOND, START, WORKER_SCOPE, WORKFLOW, Deployment
from tests.platform.store.calls import as_worker
from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.attempts import reservations
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import connect
from tocsin.store.triggers import lead

HOURLY = {"cron": "0 * * * *"}


def prepared(tocsin: Deployment, name="report", schedule=HOURLY, behaviour="succeed", **fields) -> None:
    """Create a job whose run at START is prepared."""
    tocsin.clock.set(START - MINUTE)
    tocsin.job(name, schedule, behaviour, **fields)
    tocsin.prepare()
    assert [run.claimed.job_name for run in tocsin.prepared] == [name]


def test_prepared_run_is_invisible_before_its_time(tocsin: Deployment) -> None:
    tocsin.clock.set(START - MINUTE)
    tocsin.job("report", HOURLY)
    paths = ("/jobs/name:report", "/jobs", "/runs", "/jobs/name:report/runs", "/occurrences")

    def views():
        tocsin.clock.set(START - SECOND)  # each reading advances it
        return [tocsin.request("GET", path) for path in paths], tocsin.why("report", START)

    before = views()
    tocsin.prepare()
    assert (len(tocsin.prepared), views()) == (1, before)


def test_worker_with_a_wrong_clock_starts_nothing_early(tocsin: Deployment) -> None:
    prepared(tocsin)
    tocsin.clock.set(START - timedelta(milliseconds=1))
    assert (tocsin.start_prepared(START), tocsin.statuses("report")) == ([], [])
    tocsin.at(START)
    assert tocsin.statuses("report") == ["succeeded"]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"concurrency": "skip", "retryPolicy": {"total": "10s"}, "owner": "ops"},
        {"schedule": {**HOURLY, "timeZone": "Europe/Berlin"}},
        {"schedule": {"at": START.isoformat()}},
        {
            "task": {"celery": {"name": "shop.close", "args": ["{{ nominalDate }}", 1.0]}},
            "labels": {"a": "b"},
        },
    ],
)
def test_prepared_run_equals_a_fired_one(tocsin: Deployment, monkeypatch, fields) -> None:
    monkeypatch.setattr("tocsin.ids.os.urandom", bytes)  # for the same job ID
    outcomes = []
    for has_lead in (False, True):
        tocsin.reset()
        tocsin.clock.set(START - MINUTE)
        tocsin.job("report", **{"schedule": HOURLY, **fields}, behaviour="hang")
        if has_lead:
            tocsin.prepare()
        tocsin.clock.set(START + 10 * SECOND)
        assert len(tocsin.start_prepared(tocsin.clock.now)) == has_lead
        tocsin.settle()
        (claim,) = tocsin.calls
        rows = [
            tocsin.db.execute(
                f"SELECT regexp_replace((to_jsonb(t) - %s::text[])::text, '\\.\\d+\\+', '+', 'g') FROM {table} t",
                (["lease_token"],),
            ).fetchall()
            for table in ("runs", "triggers")
        ]
        facts = {name: round(v, 1) if isinstance(v, float) else v for name, v in asdict(claim).items()}
        outcomes.append((rows, facts | {"lease": (claim.lease.key, claim.lease.attempt)}))
    assert outcomes[1] == outcomes[0]


@pytest.mark.parametrize(
    ("method", "path", "body", "urls"),
    [
        ("POST", "/pause", None, []),
        ("DELETE", "", None, []),
        ("PATCH", "", {"schedule": {"cron": "30 * * * *"}}, []),
        ("PATCH", "", {"pool": "other"}, []),
        ("PATCH", "", {"task": {"http": {"url": "http://new.example.com/"}}}, ["http://new.example.com/"]),
    ],
)
def test_change_of_the_job_before_its_time_wins(tocsin: Deployment, method, path, body, urls) -> None:
    prepared(tocsin)
    tocsin.clock.set(START - timedelta(milliseconds=50))
    tocsin.on("report", method, path, body)
    tocsin.at(START)
    assert [call.task["http"]["url"] for call in tocsin.calls] == urls


def test_maintenance_before_its_time_wins(tocsin: Deployment) -> None:
    prepared(tocsin)
    tocsin.set_maintenance(True)
    tocsin.at(START)
    assert tocsin.statuses("report") == []
    tocsin.set_maintenance(False)
    tocsin.settle()
    assert tocsin.statuses("report") == ["succeeded"]


def test_manual_run_is_not_blocked_and_goes_first(tocsin: Deployment) -> None:
    prepared(tocsin, behaviour="hang", concurrency="queue")
    tocsin.on("report", "POST", "/runs")
    tocsin.settle()
    assert tocsin.statuses("report") == ["running"]
    # Otherwise a claim whose snapshot is older than the manual run could start the prepared one.
    assert tocsin.db.execute("SELECT fire_at FROM triggers").fetchall() == [(START,)]
    tocsin.at(START)
    assert tocsin.statuses("report") == ["running", "waiting"]


def test_run_that_was_reserved_again_starts_with_one_lease(tocsin: Deployment) -> None:
    prepared(tocsin, concurrency="queue")
    tocsin.on("report", "POST", "/runs")
    tocsin.settle()
    tocsin.prepare()
    assert len(tocsin.prepared) == 2
    tocsin.at(START)
    assert tocsin.statuses("report") == ["succeeded", "succeeded"]


def test_manual_run_is_not_admitted_while_a_worker_starts_the_prepared_one(tocsin: Deployment) -> None:
    prepared(tocsin, behaviour="hang", concurrency="queue")
    tocsin.on("report", "POST", "/runs")
    with connect(tocsin.settings.database_url) as worker, worker.transaction():
        worker.execute("SELECT FROM triggers WHERE kind = 'schedule' FOR UPDATE")
        tocsin.fire()
        assert tocsin.statuses("report") == ["scheduled"]
    tocsin.fire()
    assert tocsin.statuses("report") == ["queued"]


def test_run_behind_a_live_one_is_left_to_the_overlap_policy(tocsin: Deployment) -> None:
    prepared(tocsin, behaviour="hang", concurrency="skip")
    tocsin.at(START)
    tocsin.prepare()
    assert len(tocsin.prepared) == 1
    tocsin.at(START + HOUR)
    assert tocsin.statuses("report") == ["running", "skipped"]


def test_node_fires_the_run_of_a_lost_worker_as_its_first_attempt(tocsin: Deployment) -> None:
    prepared(tocsin, retryPolicy={"maxAttempts": 1})
    lost, tocsin.prepared = tocsin.prepared, []
    tocsin.at(START)
    assert tocsin.calls == []
    tocsin.at(START + SECOND)
    assert [(call.scheduled_at, call.lease.attempt) for call in tocsin.calls] == [(START, 1)]
    tocsin.prepared = lost
    assert tocsin.start_prepared(tocsin.clock.now) == []


def test_time_that_was_requested_ahead_runs_once(tocsin: Deployment) -> None:
    prepared(tocsin)
    tocsin.run_for("report", START)
    tocsin.settle()
    tocsin.at(START + SECOND)
    assert [call.scheduled_at for call in tocsin.calls] == [START]
    assert tocsin.on("report", "GET")["nextRunAt"].startswith((START + HOUR).isoformat()[:19])


@pytest.mark.parametrize(
    ("fields", "teams"),
    [
        ({"concurrency": {"key": "partner", "max": 5}}, ()),
        ({"after": ["other"]}, ()),
        ({"catchUp": {"mode": "none", "window": "10s"}}, ()),
        ({"task": WORKFLOW}, ()),
        ({"schedule": {**HOURLY, "jitter": "10s"}}, ()),
        ({}, ("default",)),
    ],
)
def test_run_that_cannot_be_decided_ahead_has_no_lead(tocsin: Deployment, fields, teams) -> None:
    tocsin.clock.set(START - MINUTE)
    tocsin.job("other", HOURLY)
    tocsin.prepare()
    job = tocsin.job("report", **{"schedule": HOURLY, **fields})
    owned = list(tocsin.loop.epochs)
    assert lead.announce(tocsin.db, tocsin.plans, owned, START, teams=teams, announced=set()) == []
    # A message may be outdated or forged.
    lease = Lease(key=RunKey(UUID(job["jobId"][4:]), to_micros(START)), attempt=1, token=uuid4())
    scope = reservations.Scope(queues=WORKER_SCOPE.queues, teams_with_quota=teams)
    assert as_worker(tocsin.settings.database_url, reservations.reserve, [lease], [1], scope) == []


def test_worker_reserves_no_job_that_has_left_its_pool_since_the_announcement(tocsin: Deployment) -> None:
    tocsin.clock.set(START - MINUTE)
    tocsin.job("report", HOURLY)
    (run,) = lead.announce(tocsin.db, tocsin.plans, list(tocsin.loop.epochs), START, announced=set())
    tocsin.on("report", "PATCH", "", {"pool": "other"})
    leases = [Lease(key=run.key, attempt=1, token=uuid4())]
    url = tocsin.settings.database_url
    assert as_worker(url, reservations.reserve, leases, [1], WORKER_SCOPE) == []
    assert as_worker(
        url, reservations.reserve, leases, [1], reservations.Scope(queues=[("default", "other")])
    )
