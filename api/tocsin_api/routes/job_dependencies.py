"""Upstream and downstream jobs of a job, over HTTP."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from tocsin.ids import format_job_id
from tocsin.model.responses import ErrorOut, Out
from tocsin.store import jobs
from tocsin.store.dependencies.neighbours import neighbours
from tocsin.store.jobs.past_runs import last_runs
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.job_checks import channels_in_use
from tocsin_api.routes.jobs import LastRunOut, last_run_view

MAX_DOWNSTREAM_JOBS = 20


class NeighbourOut(Out):
    """Upstream or downstream job."""

    name: str
    job_id: str | None = Field(description="Null if `after` names a job that does not exist.")
    paused: bool
    last_run: LastRunOut | None


class DependenciesOut(Out):
    """Direct dependencies of a job."""

    upstream: list[NeighbourOut] = Field(description="Jobs in its field `after`.")
    downstream: list[NeighbourOut] = Field(
        description=f"At most {MAX_DOWNSTREAM_JOBS} jobs that run after it."
    )
    truncated: bool = Field(description="Whether more jobs run after it.")
    warnings: list[ErrorOut] = Field([], description="Only for a channel: the jobs that notify it.")


def read(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/dependencies"""
    job = call.transaction(call.job.partition, lambda conn: jobs.get(conn, call.job))
    names = (job.document.get("after") or {}).get("jobs", ())
    shards = call.settings.shards
    rows, missing = neighbours(shards, call.namespace, job.name, names, MAX_DOWNSTREAM_JOBS + 1)
    check_complete(missing)
    runs = last_runs(shards, [row.job_id for row in rows])

    def view(name: str, row: Any) -> Json:
        if row is None:
            return serialize(NeighbourOut, name=name, job_id=None, paused=False, last_run=None)
        last_run = last_run_view(runs.get(row.job_id))
        return serialize(NeighbourOut, row, job_id=format_job_id(row.job_id), last_run=last_run)

    upstream = {row.name: row for row in rows if row.is_upstream}
    downstream = sorted((row for row in rows if not row.is_upstream), key=lambda row: row.name)
    return as_json(
        serialize(
            DependenciesOut,
            upstream=[view(name, upstream.get(name)) for name in names],
            downstream=[view(row.name, row) for row in downstream[:MAX_DOWNSTREAM_JOBS]],
            truncated=len(downstream) > MAX_DOWNSTREAM_JOBS,
            **({"warnings": channels_in_use(call, [job.name])} if "notice" in job.document["task"] else {}),
        )
    )


OPERATIONS = (
    Operation(
        "getJobDependencies",
        "GET",
        "/jobs/{job_id}/dependencies",
        read,
        "List the jobs that a job runs after, and those that run after it",
        tag="jobs",
        response=DependenciesOut,
        problems=("not_found",),
    ),
)
