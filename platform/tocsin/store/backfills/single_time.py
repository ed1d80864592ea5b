"""Requested run of one time that a user names, which needs no backfill and starts in the caller's transaction."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy import Connection

from tocsin.errors import ConflictError, InvalidError, Problem
from tocsin.ids import RunKey, run_id
from tocsin.model.backfill import again_command
from tocsin.store.backfills.records import record_stand_in
from tocsin.store.jobs import Job, JobRef
from tocsin.store.run_sql.related_runs import runs_of
from tocsin.store.runs import manual, requested_runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.transactions import StaleReadError, driver

AHEAD = timedelta(days=7)  # the time may be this far in the future
# Index: jobs_pkey. The lock orders two requests for a time whose run gets the present instant as its key.
_LOCK_JOB = "SELECT FROM jobs WHERE partition_id = %(partition)s AND job_id = %(job)s FOR NO KEY UPDATE"
_ADD_EARLY_TIME = """
UPDATE jobs
SET early_times = ARRAY(SELECT at FROM unnest(early_times) AS at WHERE at > %(now)s) || %(at)s::timestamptz
WHERE partition_id = %(partition)s AND job_id = %(job)s
"""


def start(
    conn: Connection,
    shards: ShardMap,
    ref: JobRef,
    job: Job,
    at: datetime,
    *,
    again: bool,
    retention: timedelta,
) -> RunKey:
    """Run a time; with `again` also if it has run before.

    Raises ConflictError `run_exists` or `run_not_final`, InvalidError, NotFoundError.
    """
    key = {"partition": job.partition, "job": job.job_id}
    driver(conn).execute(_LOCK_JOB, key)
    manual.share(conn, ref)
    now = manual.current_time(conn)
    if at > now + AHEAD:
        detail = f"this time is more than {AHEAD.days} days ahead"
        fix = "choose an earlier time"
        raise InvalidError(
            [Problem(pointer="#/nominalTime", code="nominal_time_range", detail=detail, fix=fix)]
        )
    run = runs_of(driver(conn), job.job_id, [at]).get(at)
    if run is not None and not (again and run.finished_at):
        existing = run_id(job.job_id, run.scheduled_at)
        is_live = run.finished_at is None
        raise ConflictError(
            f"run {existing} already has this scheduled time" + ", and has not ended" * is_live,
            code="run_not_final" if again else "run_exists",
            fix=f"wait for its end: tocsin run watch {existing}"
            if is_live
            else f"to run the time again: {again_command(job.name, at)}",
        )
    started = requested_runs.start(
        driver(conn), shards, job.job_id, {at: run}, by="manual", now=now, retention=retention
    )
    if not started:
        raise StaleReadError
    if run is None and started[0].scheduled_at != at:
        record_stand_in(conn, ref, job, started[0], at)
    if at > now:
        driver(conn).execute(_ADD_EARLY_TIME, key | {"now": now, "at": at})
    return started[0]
