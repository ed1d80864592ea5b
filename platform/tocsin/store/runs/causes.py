"""SQL for the cause of a run's failure or wait. Runs with the same cause are repaired in the same way.

Notifications group by reason and target. The console and the command line also distinguish the HTTP status, the exit
code and the class of the exception.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Text, case, cast, func, literal_column, null, select

from tocsin.model.cause import EXCEPTION_CLASS, NO_DETAIL
from tocsin.model.status import Reason, RunStatus
from tocsin.store.run_sql.targets import TARGET_SQL
from tocsin.store.runs.wait_causes import awaited_target
from tocsin.store.schema.tables import jobs

_UPSTREAM_SQL = """translate(j.extras #>> '{after,jobs}', '[]" ', '')"""
MAX_CAUSE = 300  # characters


def cause_of(run: Any) -> Any:
    """Return the cause of each row of `runs`, or of a subquery of it. Cost: a probe of jobs_pkey for each row.

    The view `live_runs` has no HTTP status, so it is suitable only for queued and waiting runs.
    """
    http_status = run.c.get("http_status", null())
    job = jobs.alias("j")
    is_held = run.c.status == RunStatus.WAITING
    waits_upstream = (run.c.status == RunStatus.SCHEDULED) & (run.c.reason == Reason.UPSTREAM)
    reason = case(
        (run.c.status == RunStatus.QUEUED, "queued"),
        (waits_upstream & job.c.paused, str(Reason.JOB_PAUSED)),
        else_=func.coalesce(run.c.reason, run.c.status),
    )
    queue = (run.c.tier, job.c.pool, run.c.task_kind)
    target = case(
        (reason == Reason.JOB_PAUSED, None),
        (run.c.status == RunStatus.QUEUED, func.concat_ws(" ", *queue, func.nullif(awaited_target(run), ""))),
        (run.c.reason == Reason.LIMIT, job.c.gate),
        (run.c.reason == Reason.UPSTREAM, literal_column(_UPSTREAM_SQL)),
        (is_held, job.c.name),
        (run.c.reason == Reason.LEASE_EXPIRED, None),  # lies in tocsin, and affects all targets alike
        else_=literal_column(TARGET_SQL),
    )
    detail = case(
        (reason == Reason.HTTP_STATUS, func.coalesce(cast(http_status, Text), NO_DETAIL)),
        (reason == Reason.EXIT_CODE, _part_of_error(run, r"code (\d{1,3})")),
        (
            reason.in_((Reason.RAISED, Reason.PERMANENT)),
            _part_of_error(run, EXCEPTION_CLASS),
        ),
    )
    return (
        select(func.concat_ws(" ", reason, func.left(target, MAX_CAUSE - 110), detail))
        .where(job.c.partition_id == run.c.partition_id, job.c.job_id == run.c.job_id)
        .correlate(run)
        .scalar_subquery()
    )


def _part_of_error(run: Any, pattern: str) -> Any:
    return func.coalesce(func.substring(func.left(run.c.error, 400), pattern), NO_DETAIL)
