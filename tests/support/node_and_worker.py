"""A node and a worker for API tests, without processes, queues or waiting."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from tests.support.api import Api
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS, parse_run_id
from tocsin.store.attempts import leases, results
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin.store.backfills import steps
from tocsin.store.runs.manual import key_of
from tocsin.store.shards import async_connections
from tocsin.store.triggers import partitions
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache

MINUTE = timedelta(minutes=1)
RETENTION = timedelta(days=30)
Asked = tuple[str, datetime | str]  # the job, and the time in question


class World:
    """The API, a node that owns all partitions, and a worker."""

    def __init__(self, api: Api) -> None:
        self.api, self.db, self.count = api, api.db, 0
        self.owned: dict[int, int] = {}
        self.shards = Settings(database_url=api.url).shards
        self.take("beat-1")

    def take(self, node: str) -> None:
        self.owned = {t.partition: t.epoch for t in partitions.acquire(self.db, range(PARTITIONS), node)}

    def now(self) -> datetime:
        now: datetime = self.api.rows("SELECT date_trunc('second', clock_timestamp())")[0][0]
        return now

    def job(self, **more: Any) -> str:
        self.count += 1
        return str(self.api.job(f"job-{self.count}", **more)["jobId"])

    def due(self, ago: timedelta = MINUTE, **more: Any) -> Asked:
        """Create a job with a single scheduled time in the past."""
        at = self.now() - ago
        return self.job(schedule={"at": at.isoformat()}, **more), at

    def often(self, times: int, **more: Any) -> tuple[str, list[datetime]]:
        """Create a job that was due several times, a minute apart, until now."""
        last = self.now()
        due = [last - n * MINUTE for n in reversed(range(times))]
        return self.job(
            schedule={"every": "1m", "anchor": due[0].isoformat(), "start": due[0].isoformat()}, **more
        ), due

    def fire(self, *teams: str) -> None:
        while fire(self.db, PlanCache(), self.owned, limit=100, teams=teams).due:
            pass

    def run(self, asked: Asked) -> str:
        job, at = asked
        params = {"from": at.isoformat(), "to": at.isoformat()} if isinstance(at, datetime) else {}
        ((item),) = self.api.http.get(f"/jobs/{job}/occurrences", params=params).json()["items"]
        return str(item["runId"])

    def work(self, asked: Asked, ending: Ending | None = None, **result: Any) -> Asked:
        """Let a worker claim the first attempt, and end it."""
        key = parse_run_id(self.run(asked))
        assert key is not None

        async def attempt() -> None:
            async with await async_connections.connect(self.api.url) as conn:
                lease = Lease(key=key, attempt=1, token=uuid4())
                assert await leases.claim(conn, [lease], owner="w-1", lease=MINUTE)
                if ending is not None:
                    await results.finish(
                        conn, [Result(lease=lease, blocks_others=False, ending=ending, **result)]
                    )

        asyncio.run(attempt())
        return asked

    def change(self, job: str, **fields: Any) -> None:
        answer = self.api.http.patch(f"/jobs/{job}", json=fields)
        assert answer.status_code == 200, answer.text

    def set_run(self, asked: Asked, assignments: str) -> None:
        """Move times of a run, so that no test has to wait."""
        job, at = asked
        cursor = self.db.execute(
            f"UPDATE runs SET {assignments} WHERE job_id = %s AND scheduled_at = %s", (job[4:], at)
        )
        assert cursor.rowcount == 1

    def older(self, job: str, ago: timedelta) -> None:
        """Backdate the job's creation and last change."""
        self.db.execute(
            "UPDATE jobs SET created_at = created_at - %s, updated_at = updated_at - %s WHERE job_id = %s",
            (ago, ago, job[4:]),
        )

    def step(self) -> int:
        """Advance every backfill by one step and publish the started runs; return their number."""
        opened = steps.open_backfills(self.db, list(self.owned))
        started = [
            steps.step(self.db, self.owned, *backfill, RETENTION, self.shards).started for backfill in opened
        ]
        self.fire()
        return sum(started)

    def finish_all(self, job: str, ending: Ending = Ending.SUCCEEDED) -> list[Claimed]:
        """Claim and finish all queued runs of a job, as a worker does; return the claims in order."""
        rows = self.api.rows(
            "SELECT job_id, scheduled_at, attempt FROM runs WHERE job_id = %s AND status = 'queued' ORDER BY 2",
            job[4:],
        )
        run_leases = [Lease(key=key_of(id_, at), attempt=attempt, token=uuid4()) for id_, at, attempt in rows]

        async def work() -> dict[Any, Claimed]:
            async with await async_connections.connect(self.api.url) as conn:
                claimed = await leases.claim(conn, run_leases, owner="w-1", lease=MINUTE)
                await results.finish(
                    conn, [Result(lease=lease, blocks_others=False, ending=ending) for lease in run_leases]
                )
                return claimed

        return sorted(asyncio.run(work()).values(), key=lambda one: one.lease.key) if run_leases else []
