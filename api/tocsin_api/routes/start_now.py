"""Immediate start of a run that waits for its backoff or its upstream jobs."""

from __future__ import annotations

from sqlalchemy import Connection

from tocsin.errors import ConflictError, Problem
from tocsin.model.responses import RunOut
from tocsin.model.status import Reason
from tocsin.store.dependencies import waits
from tocsin.store.jobs.records import wake
from tocsin.store.runs import backoff
from tocsin.store.shards.transactions import database_now, driver
from tocsin_api.http.bodies import ReasonBody
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation
from tocsin_api.http.responses import ApiResponse
from tocsin_api.routes.explain_run import upstream_states
from tocsin_api.routes.runs import accepted


def start_now(call: Call) -> ApiResponse:
    """POST /runs/{runId}/start-now"""
    key = call.run
    wait, states = upstream_states(call, key)  # outside of the transaction, since they may be in other shards

    def work(conn: Connection) -> ApiResponse:
        run = call.read_run(conn, key)
        awaits_upstream = wait is not None and run.row.reason == Reason.UPSTREAM
        if run.row.reason == Reason.JOB_PAUSED or (
            wait and awaits_upstream and waits.lock_job(driver(conn), wait)
        ):
            fix = f"resume it first: tocsin job resume {run.job_name}"
            raise ConflictError(f"the job of run {key} is paused", code="cannot_start_now", fix=fix)
        if wait and awaits_upstream and waits.cut_short(driver(conn), wait, states, database_now(conn)):
            warnings = [_lacking(text) for text in wait.missing(states).values()]
        elif backoff.end(driver(conn), key):
            warnings = []
        else:
            raise ConflictError(
                f"run {key} has the status {run.row.status}, and waits neither for a backoff nor for upstream jobs",
                code="cannot_start_now",
                fix=f"see its state: tocsin run why {key}",
            )
        wake(conn, key.partition)
        return accepted(conn, call, key, warnings)

    return call.idempotent(key.partition, work)


def _lacking(missing: str) -> Problem:
    fix = "a task that uses the output of this job fails; retry the failure when the output exists"
    return Problem(
        pointer="#/after", code="upstream_missing", detail=f"the run starts although {missing}", fix=fix
    )


OPERATIONS = (
    Operation(
        "startRunNow",
        "POST",
        "/runs/{run_id}/start-now",
        start_now,
        "Start a run that waits for its backoff or its upstream jobs",
        tag="runs",
        status=202,
        request=ReasonBody,
        response=RunOut,
        problems=("not_found", "gone", "cannot_start_now", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
)
