"""Helpers that write the rows of runs and their logs behind the API."""

from __future__ import annotations

from typing import Any

from tests.support.api import Api
from tests.support.run_states import STATE_COLUMNS, set_status, state_values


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
