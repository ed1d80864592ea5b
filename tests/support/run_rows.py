"""Helpers that write the rows of runs and their logs behind the API."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import psycopg

from tests.support.api import Api
from tests.support.run_states import STATE_COLUMNS, set_status, state_values
from tocsin.store.schema import days


def run_of(api: Api, name: str, status: str, minutes: int, reason: str | None = None) -> None:
    """Write a run of a job as nodes and workers would have."""
    api.db.execute(
        f"INSERT INTO runs (partition_id, job_id, scheduled_at, {STATE_COLUMNS}, origin, job_version, tier, task_kind,"
        " reason, error, fired_at) SELECT partition_id, job_id, clock_timestamp() - make_interval(mins => %s),"
        f" {state_values(status)}, 'schedule', 1, tier, task_kind, %s, %s, clock_timestamp() FROM jobs WHERE name = %s",
        (minutes, reason, reason and f"{reason} of {name}", name),
    )
    if status == "failed":
        api.db.execute(
            "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM runs r"
            " WHERE status = 'failed' ON CONFLICT DO NOTHING"
        )


def ended(api: Api, **columns: Any) -> str:
    """Create a run that has succeeded."""
    api.job()
    run: str = api.http.post("/jobs/name:nightly/runs").json()["runId"]
    names = ", ".join(f"{name} = %s" for name in columns)
    api.db.execute(
        f"{set_status('succeeded')}, attempt = 1{', ' + names if names else ''}",
        [*columns.values()],
    )
    return run


def late_run(
    db: psycopg.Connection[Any], name: str, due_at: datetime, wait: timedelta | None, **columns: Any
) -> None:
    """Write a run that succeeded after this wait, or without one is still queued, and backdate its job."""
    days.ensure(db, [days.day_of(due_at)])
    end = None if wait is None else due_at + wait
    row = {
        "scheduled_at": due_at, "created_at": due_at, "fired_at": due_at, "started_at": end, "finished_at": end,
        "status": "queued" if end is None else "succeeded", "origin": "schedule", **columns,
    }  # fmt: skip
    db.execute(
        "WITH job AS (UPDATE jobs SET created_at = now() - interval '1 day' WHERE name = %s RETURNING *)"
        f" INSERT INTO runs (partition_id, job_id, job_version, tier, task_kind, {', '.join(row)})"
        f" SELECT partition_id, job_id, 1, tier, task_kind, {', '.join(['%s'] * len(row))} FROM job",
        (name, *row.values()),
    )
