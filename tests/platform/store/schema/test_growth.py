"""A month of steady use with a short retention: no table keeps growing.

The API and the services of a node are real; the clock is driven, and the test plays the workers.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, time, timedelta
from typing import Any
from uuid import uuid4

import pytest
from starlette.testclient import TestClient

from beatshard.node import Node
from beatshard.services.retention import Retention
from tests.support.builder import TASK
from tests.support.driven_clock import DrivenClock, driven_clock
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.status import Reason
from tocsin.store.attempts import leases, results
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.delayed import parking, partition_of_task, releasing
from tocsin.store.notifications import records
from tocsin.store.runs.manual import key_of
from tocsin.store.runs.output import Output
from tocsin.store.schema import days, old_rows, tables
from tocsin.store.shards import async_connections, connect, engine_for
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache
from tocsin_api.app import create_app

pytestmark = [pytest.mark.long, pytest.mark.gate]
HOUR, DAY = timedelta(hours=1), timedelta(days=1)
LONG_OUTPUT = Output(content=b"x" * 5000, content_type="text/plain", size=5000, truncated=False)
# Rows that only real workers and beats write, and a failure near the end of its two years.
_OTHER_ROWS = """
INSERT INTO workers (worker_id, tiers, slots, expires_at) VALUES (gen_random_uuid(), '{}', 1, now());
INSERT INTO celery_apps VALUES ('default', gen_random_uuid(), 'default', '{}', now());
INSERT INTO celery_beats VALUES (gen_random_uuid(), 'default', 'shop', now(), now(), '{}');
INSERT INTO releases (name, pools, functions, sources) VALUES (gen_random_uuid(), '{}', '{}', '{}');
INSERT INTO old_failures SELECT partition_id, job_id, at, at, 'failed'
FROM jobs, (SELECT now() - interval '731 days' AS at) old WHERE name = 'steady';
INSERT INTO dead_messages (message_id, queue, reason, properties, body, size)
VALUES (gen_random_uuid(), 'q', 'unreadable', '{}', '', 0);
INSERT INTO workflow_events SELECT partition_id, job_id, scheduled_at, 1, 'started', now(), '{}' FROM runs
WHERE task_kind = 'workflow' ON CONFLICT DO NOTHING;
INSERT INTO workflow_links (partition_id, lineage, job_id, scheduled_at, link_job, link_at)
SELECT partition_id, gen_random_uuid(), job_id, scheduled_at, job_id, scheduled_at FROM workflows
ORDER BY scheduled_at DESC LIMIT 1;
INSERT INTO run_logs SELECT partition_id, job_id, scheduled_at, 1, 1, 1, '[]' FROM runs ON CONFLICT DO NOTHING;
INSERT INTO overflow VALUES (gen_random_uuid(), now(), 1, 'tocsin.default', 'http', '', now());
INSERT INTO job_events SELECT partition_id, gen_random_uuid(), now(), 'skip', 'default', now() FROM runs LIMIT 1
"""


class Installation:
    """API and node on one database."""

    def __init__(self, http: TestClient, db: Any, settings: Settings, driven: DrivenClock) -> None:
        self.http, self.db, self.settings, self.clock = http, db, settings, driven
        self.node = Node(settings)
        self.take_over()

    def take_over(self) -> None:
        """Replace the node by a new one."""
        self.close()
        self.node = Node(self.settings)
        while not self.node.loops[0].owned:
            self.node.coordinator.tick()
            self.node.loops[0]._ownership.sync(self.db)

    def close(self) -> None:
        self.node.coordinator.close()
        for service in self.node.services:
            service.close()

    def call(self, method: str, path: str, **body: Any) -> Any:
        response = self.http.request(
            method, path, json=body or None, headers={"idempotency-key": uuid4().hex}
        )
        assert response.is_success, response.text
        return response.json() if response.content else None

    def create(self, name: str, **fields: Any) -> None:
        self.call("POST", "/jobs", **{"name": name, "task": TASK, "notify": "alerts", **fields})

    def use_for_a_day(self, day: int) -> None:
        now, task = (
            self.clock.now,
            {"http": {"url": f"http://host-{day}.example.com/", "body": "${secret:key}"}},
        )
        self.take_over()
        self.create(
            f"once-{day}", schedule={"at": (now + HOUR).isoformat()}, concurrency={"key": f"key-{day}"}
        )
        self.create(f"failing-{day}", schedule={"at": (now + HOUR).isoformat()}, task=task)
        self.create(
            f"temporary-{day}", schedule=f"{day} */6 * * *", task=task, after="steady", notify=f"missing-{day}",
            serviceLevel={"startWithin": "1m"},
        )  # fmt: skip
        self.call("POST", "/workflows", workflow="shop.pay", id=f"flow-{day}")
        self.call("POST", f"/workflows/flow-{day}/signal", name="unread")
        self.call(
            "POST", "/jobs/name:steady/backfills", **{"from": (now - 6 * HOUR).isoformat(), "again": "all"}
        )
        token = self.call("POST", "/tokens", name=f"token-{day}", role="viewer")
        self.call("DELETE", f"/tokens/{token['tokenId']}")
        for on in (True, False):
            self.call("PUT", "/maintenance", on=on)
        self.db.execute(_OTHER_ROWS)
        task_id = f"mail-{day}"
        row = (partition_of_task(task_id), task_id, 1, "default", "shop.mail", "celery", "()", "{}", 0, None)
        parking.insert(self.db, [parking.ParkedTask(*row, now + HOUR, None, b"")])
        parking.revoke(self.db, [task_id])
        parking.revoke_stamped(self.db, [f"day={day}"], parking.Scope("default", "celery"), now)
        (cancelled,) = releasing.claim(self.db, 10, 1000)
        releasing.record(self.db, [cancelled.delivery(None, is_final=True)])
        for quarter in range(4):
            self.call("POST", f"/jobs/name:pausing/{'resume' if quarter % 2 else 'pause'}", reason="test")
            self.clock.advance(6 * HOUR - 6 * timedelta(seconds=20))
            for _ in range(6):
                self.clock.advance(timedelta(seconds=20))
                self.run_round()
        self.call("DELETE", f"/jobs/name:temporary-{day}")
        Retention([], self.settings).maintain(self.settings.shards.shards[0])

    def run_round(self) -> None:
        while fire(self.db, PlanCache(), self.node.loops[0].epochs, limit=100).due:
            pass
        asyncio.run(self._work())
        for service in self.node.services:
            if not isinstance(service, Retention):
                service.run_round()

    async def _work(self) -> None:
        """Execute the queued runs: every first attempt is retried, and jobs named `failing` then fail."""
        rows = self.db.execute("SELECT job_id, scheduled_at, attempt FROM runs WHERE status = 'queued'")
        run_leases = [Lease(key=key_of(job, at), attempt=attempt, token=uuid4()) for job, at, attempt in rows]
        if not run_leases:
            return
        async with await async_connections.connect(self.settings.database_url) as conn:
            for run in (await leases.claim(conn, run_leases, owner="w", lease=HOUR)).values():
                if "notice" in run.task:
                    records.present(self.db, "default", run.job_name, run.scheduled_at)
                last = Ending.FAILED if run.job_name.startswith("failing") else Ending.SUCCEEDED
                result = Result(
                    lease=run.lease, blocks_others=run.blocks_others, output=LONG_OUTPUT, reason=Reason.TIMEOUT,
                    ending=Ending.RETRY if run.lease.attempt == 1 else last,
                )  # fmt: skip
                await results.finish(conn, [result])

    def sizes(self) -> dict[str, int]:
        counts = {
            name: self.db.execute(f"SELECT count(*) FROM {name}").fetchone()[0]
            for name in tables.metadata.tables
        }
        return counts | {"days": len(days.existing(self.db))}


def test_no_table_grows_in_a_month_of_steady_use(database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(old_rows, "LEVEL_DAYS", 3)
    settings = Settings(database_url=database_url, retention_days=2, audit_days=3, secret_key="k" * 32)
    with (
        driven_clock(database_url, datetime.combine(clock.now().date(), time(12), UTC)) as driven,
        connect(database_url) as db,
        TestClient(create_app(settings)) as http,
    ):
        installation = Installation(http, db, settings, driven)
        installation.call("PUT", "/secrets/key", value="a secret value")
        installation.call("POST", "/jobs", name="alerts", task={"notice": {"webhook": "http://127.0.0.1:1/"}})
        installation.create("steady", schedule="0 */3 * * *", serviceLevel={"succeedWithin": "1m"})
        installation.create("downstream", schedule="0 3 * * *", after="steady")
        installation.create("pausing", schedule="0 */2 * * *", concurrency="queue")
        sizes = []
        for day in range(31):
            installation.use_for_a_day(day)
            sizes.append(installation.sizes())
        installation.close()
    engine_for(database_url).dispose()
    before, after = (
        {name: max(size[name] for size in week) for name in sizes[0]} for week in (sizes[10:17], sizes[24:])
    )
    print({name: (before[name], after[name]) for name in after})
    assert {name: (before[name], rows) for name, rows in after.items() if rows > before[name]} == {}
    may_be_empty = {
        "shard_moves",
        "gate_queue",
        "upstream_waits",
        "old_live_runs",
        "job_events",
    }
    assert {name for name, rows in after.items() if not rows} <= may_be_empty, (
        "the month must use every table"
    )
