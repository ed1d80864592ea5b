"""History of the tasks that a scheduler class has sent under `beatshard.LeaseScheduler`.

Each entry has a job without a schedule, named and labelled as by `beatshard.Scheduler`, so that its history continues
when a project changes between the two. Each sending is a run that has ended, with the time of the sending as its
scheduled time.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import Connection

from beatshard.celery_beat import entries
from beatshard.celery_beat.synchronize import existing_jobs, put, remove
from tocsin.config.shard_map import ShardMap
from tocsin.ids import partition_of
from tocsin.model.problems import parse_job
from tocsin.model.status import Reason, RunOrigin, RunStatus
from tocsin.model.tasks.celery_task import ROW_JOB, job_of_entry
from tocsin.store.jobs import Job
from tocsin.store.jobs.past_runs import newest_runs
from tocsin.store.schema import days
from tocsin.store.shards import transactions
from tocsin.store.transitions import creation

_ERROR_CHARS = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class SentTasks:
    """Jobs and runs of one app. The methods raise ShardUnavailableError."""

    shards: ShardMap
    namespace: str
    app: str

    def record(self, entry: Any, sent_at: datetime, error: BaseException | None) -> None:
        """Store one sending of an entry, and the entry as it is now. Raises TocsinError if it cannot be a job."""
        name = str(entry.name)
        # Without headers, to which Celery and Sentry add values for each sending.
        fields = {"args": entry.args, "kwargs": entry.kwargs, "options": {**entry.options, "headers": None}}
        document = {
            "name": job_of_entry(name),
            "description": name[:2000],
            "labels": {"source": entries.SOURCE, "app": self.app},
            "task": {"celery": {"name": entry.task, **entries.message_of(name, fields)}},
            **entries.SENDING,
        }
        job = put(self.shards, self.namespace, self.app, parse_job(document))
        outcome: dict[str, Any] = {"status": RunStatus.SUCCEEDED.value, "reason": None, "error": None}
        if error is not None:
            text = entries.UNSTORABLE.sub("\ufffd", f"{type(error).__name__}: {error}"[:_ERROR_CHARS])
            outcome = {"status": RunStatus.FAILED.value, "reason": Reason.PERMANENT.value, "error": text}

        def insert(conn: Connection, _: object) -> None:
            days.ensure(transactions.driver(conn), [days.day_of(sent_at)])
            run = {
                "partition": partition_of(job.job_id),
                "job": job.job_id,
                "at": sent_at,
                "version": job.version,
            }
            conn.exec_driver_sql(
                creation.RECORD_SENT, run | {"tier": job.document["tier"], "kind": "celery"} | outcome
            )

        transactions.at(self.shards, partition_of(job.job_id), insert)

    def stop_schedules(self) -> None:
        """Remove the schedules that another scheduler of tocsin has given the app's jobs."""
        for job in existing_jobs(self.shards, self.namespace, self.app):
            # Removed: beatshard.DjangoScheduler would take a row's job without a schedule for up to date.
            if job.name.startswith(ROW_JOB):
                remove(self.shards, self.namespace, job.name)
            elif job.document["schedule"] is not None:
                put(self.shards, self.namespace, self.app, parse_job({**job.document, "schedule": None}))

    def last_sent(self) -> dict[str, datetime]:
        """Return the time of the last sending by the name of the job, as far as the history has it."""
        jobs = existing_jobs(self.shards, self.namespace, self.app)
        return {job.name: sent_at for job in jobs if (sent_at := self._last_sent(job))}

    def remove_unused(self, entry_names: Collection[str]) -> None:
        """Delete the jobs that have neither an entry nor any run left in the history."""
        in_use = {job_of_entry(str(name)) for name in entry_names}
        for job in existing_jobs(self.shards, self.namespace, self.app):
            if job.name not in in_use and self._last_sent(job) is None:
                remove(self.shards, self.namespace, job.name)

    def _last_sent(self, job: Job) -> datetime | None:
        """Index: runs_pkey. Cost: one probe in each day, back to the newest run."""

        def read(conn: Connection, _: object) -> datetime | None:
            newest = newest_runs(conn, {job.job_id: None}, condition=f"origin = '{RunOrigin.SCHEDULE}'")
            return newest[job.job_id][0].scheduled_at if newest else None

        return transactions.at(self.shards, partition_of(job.job_id), read)
