"""Triggers that a worker of 0.5.0 has reserved, in order to fire them itself."""

from __future__ import annotations

from tests.e2e.combined.deployment import MINUTE, SECOND, START, Deployment
from tocsin.store.shards import connect


def reserve(tocsin: Deployment) -> None:
    tocsin.clock.set(START - MINUTE)
    tocsin.job("report", {"cron": "0 * * * *"}, "hang", concurrency="queue")
    tocsin.db.execute("UPDATE triggers SET fire_at = scheduled_at + interval '1 s'")


def test_node_fires_a_trigger_when_its_reservation_ends(tocsin: Deployment) -> None:
    reserve(tocsin)
    tocsin.at(START + SECOND)
    assert [(call.scheduled_at, call.lease.attempt) for call in tocsin.calls] == [(START, 1)]


def test_manual_run_ends_the_reservation_unless_the_worker_is_firing(tocsin: Deployment) -> None:
    reserve(tocsin)
    tocsin.on("report", "POST", "/runs")
    with connect(tocsin.settings.database_url) as worker, worker.transaction():
        worker.execute("SELECT FROM triggers WHERE kind = 'schedule' FOR UPDATE")
        tocsin.fire()
        assert tocsin.statuses("report") == ["scheduled"]
    tocsin.fire()
    assert tocsin.statuses("report") == ["queued"]
    assert tocsin.db.execute("SELECT fire_at FROM triggers").fetchall() == [(START,)]
