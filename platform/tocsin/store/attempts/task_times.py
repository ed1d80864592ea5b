"""Scheduled times in the tasks of claimed runs. Only tasks with a template variable cost a query.

Arguments that code has passed are data, and stay unchanged: those of a started workflow, of a workflow's steps, and
of an entry of Celery beat. The HTTP runner replaces the variables of its tasks itself, with the schedule.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from tocsin.errors import ScheduleError
from tocsin.ids import RunKey
from tocsin.model.tasks.time_variables import ANY_NAME, fill_task
from tocsin.model.template import PERIOD_NAMES, NoPeriodError
from tocsin.store.attempts.records import Claimed
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection

# Index: jobs_pkey.
_JOBS = """
SELECT k.n, j.definition -> 'schedule'
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) WITH ORDINALITY AS k (partition_id, job_id, n)
JOIN jobs j USING (partition_id, job_id)
"""


def needs_job(claimed: Claimed, task_text: str) -> bool:
    """Return whether the claim must pass through `with_times`."""
    if "{{" not in task_text:
        return False
    if "http" in claimed.task:
        return any(name in task_text for name in PERIOD_NAMES)
    is_of_job = claimed.is_workflow_job if claimed.lease.is_workflow else not claimed.is_step
    return is_of_job and claimed.beat_app is None and ANY_NAME.search(task_text) is not None


async def with_times(conn: Connection, claims: Sequence[Claimed]) -> dict[RunKey, Claimed]:
    """Return the claims with the schedules of their jobs, and with the times in the arguments of their tasks."""
    cursor = await conn.execute(_JOBS, key_arguments([claimed.lease.key for claimed in claims]))
    completed = {}
    for number, schedule in await cursor.fetchall():
        claimed = replace(claims[number - 1], schedule=schedule)
        completed[claimed.lease.key] = _filled(claimed)
    return completed


def _filled(claimed: Claimed) -> Claimed:
    try:
        return replace(claimed, task=fill_task(claimed.task, claimed.template_values()), task_text="")
    except (NoPeriodError, ScheduleError) as error:
        if claimed.lease.is_workflow and claimed.elapsed:  # its history has the arguments
            return claimed
        return claimed.with_bad_task(str(error))
