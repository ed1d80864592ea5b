"""Team with a notifier and a driven clock. The test writes the runs of jobs, and plays the worker of channels."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg

from beatshard.services.notifications import Notifier
from tests.support.builder import TASK, Bench
from tests.support.driven_clock import DrivenClock
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS, partition_of
from tocsin.model.job import JobDocument
from tocsin.model.notice_message import message
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef
from tocsin.store.notifications import records
from tocsin.store.shards import engine_for

Body = dict[str, Any]
_RUN = """
WITH run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, reason, error,
                      finished_at)
    VALUES (%s, %s, clock_timestamp(), %s, %s, 1, 'default', 'http', %s, 'it broke', clock_timestamp()) RETURNING *
), dead AS (INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM run WHERE status = 'failed')
SELECT scheduled_at FROM run
"""


@dataclass
class FakeLoop:
    """Loop that owns some partitions, which is all the notifier needs."""

    shard: Any
    epochs: dict[int, int] = field(default_factory=dict)
    down: bool = False

    def owns(self, partition: int) -> bool:
        return partition in self.epochs


class Team:
    """The team `default`."""

    def __init__(self, db: psycopg.Connection[Any], url: str, clock: DrivenClock) -> None:
        self.db, self.url, self.clock = db, url, clock
        self.settings = Settings(database_url=url)
        loop: Any = FakeLoop(self.settings.shards.shards[0], Bench(db).take(*range(PARTITIONS)))
        self.loop, self.notifier = loop, Notifier([loop], self.settings)
        self.delivery_status: str | None = "succeeded"  # of the runs of channels; None: no worker takes them

    def create(self, name: str, namespace: str = "default", **document: Any) -> UUID:
        """Create a job, and let the notifier do a round."""
        fields = {"name": name, "schedule": "@hourly", "task": TASK, **document}
        with engine_for(self.url).begin() as conn:
            job = jobs.create(conn, JobDocument.model_validate(fields), namespace).job_id
        self.notifier.run_round()
        return job

    def channel(self, name: str = "alerts", **notice: Any) -> UUID:
        return self.create(name, schedule=None, task={"notice": notice or {"webhook": "http://127.0.0.1:1/"}})

    def edit(self, job: UUID, **changes: Any) -> None:
        with engine_for(self.url).begin() as conn:
            job_edits.edit(conn, _ref(job), lambda document: document | changes)

    def delete(self, job: UUID) -> None:
        with engine_for(self.url).begin() as conn:
            job_edits.remove(conn, _ref(job))

    def run(self, job: UUID, status: str, reason: str | None = None, origin: str = "schedule") -> datetime:
        """Store a run that ends now; return its scheduled time."""
        ((at,),) = self.db.execute(_RUN, (partition_of(job), job, status, origin, reason)).fetchall()
        return at  # type: ignore[no-any-return]

    def fail(self, *failed: UUID) -> None:
        for job in failed:
            self.run(job, "failed", "connection")

    def succeed(self, *succeeded: UUID) -> None:
        for job in succeeded:
            self.run(job, "succeeded")

    def wait(self, seconds: int = 100, step: int = 20) -> list[Body]:
        """Let time pass with a round after each step; return the messages that were attempted."""
        bodies: list[Body] = []
        for _ in range(seconds // step):
            self.clock.advance(timedelta(seconds=step))
            self.notifier.run_round()
            bodies += self.deliver() if self.delivery_status else []
        return bodies

    def titles(self, seconds: int = 100, step: int = 20) -> list[str]:
        return [body["title"] for body in self.wait(seconds, step)]

    def deliver(self) -> list[Body]:
        """Play the worker for the started runs of channels; each message has the time of its run."""
        runs = self.db.execute(
            "UPDATE runs r SET status = %s, finished_at = clock_timestamp() FROM jobs j WHERE j.job_id = r.job_id"
            " AND r.is_notification AND r.status = 'scheduled' RETURNING j.namespace, j.name, r.scheduled_at",
            (self.delivery_status,),
        )
        return [
            message(notice, "/") | {"run": at}
            for team, name, at in sorted(runs.fetchall())
            for notice in records.present(self.db, team, name, at)
            if notice.action
        ]

    def count(self, rows: str) -> int:
        return self.db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]  # type: ignore[index, no-any-return]


def _ref(job: UUID) -> JobRef:
    return JobRef(partition=partition_of(job), namespace="default", job_id=job)
