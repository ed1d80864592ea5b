"""Edit many jobs with a few statements, as `job_edits.edit` would one by one.

Only edits that change nothing but the job's row and its trigger are made here. The caller makes the others singly:
those of paused jobs and workflows, of secrets, service levels, upstream jobs or calendars, and those that skip a due
time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, text, tuple_

from tocsin.ids import partition_of
from tocsin.model.defaults import known_extras
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.secret_reference import references
from tocsin.schedules import CalendarSchedule
from tocsin.store.arrays import array, json_text
from tocsin.store.job_edits import LockedJob, next_trigger
from tocsin.store.jobs import Job, records
from tocsin.store.jobs.creation import json_columns
from tocsin.store.jobs.next_trigger import HINT, same_times
from tocsin.store.jobs.sql import FIELDS
from tocsin.store.schema.tables import jobs
from tocsin.store.shards.transactions import StaleReadError, database_now
from tocsin.store.triggers import specs

# Index: triggers_job.
_TRIGGERS = """
SELECT t.job_id, t.fire_at, t.scheduled_at, t.job_version, t.spec_id
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[])) AS k (partition_id, job_id)
JOIN triggers t USING (partition_id, job_id) WHERE t.kind = 'schedule' ORDER BY t.partition_id, t.job_id
"""
# Index: jobs_pkey, triggers_job. Extras of a newer release stay.
_UPDATE = text(f"""
WITH input AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(CAST(:rows AS jsonb)) AS i ({FIELDS}, version int4)
), job AS (
    UPDATE jobs j SET version = i.version, json_version = i.version, updated_at = i.at, json_body = i.json_body::json,
        owner = i.owner, labels = i.labels, definition = i.definition, spec_id = i.spec_id, jitter_us = i.jitter_us,
        extras = nullif((coalesce(j.extras, '{{}}') - CAST(:extras AS text[])) || coalesce(i.extras, '{{}}'), '{{}}'),
        task_kind = i.task_kind, tier = i.tier, pool = i.pool, timeout_us = i.timeout_us, overlap = i.overlap,
        gate = i.gate, max_running = i.max_running, queue_limit = i.queue_limit
    FROM input i WHERE j.partition_id = i.partition_id AND j.job_id = i.job_id
)
UPDATE triggers t SET fire_at = i.fire_at, scheduled_at = i.scheduled_at, job_version = i.version,
    spec_id = i.spec_id, jitter_us = i.jitter_us, limited = i.limited
FROM input i WHERE t.partition_id = i.partition_id AND t.job_id = i.job_id AND t.kind = 'schedule'
""")


def edit_plain(conn: Connection, changes: Mapping[UUID, Callable[[Job], JobDocument | None]]) -> set[UUID]:
    """Lock these jobs and make the plain edits; return the edited jobs. Raises InvalidError.

    A change returns the new document, or None to leave its job to the caller.
    """
    keys = [(partition_of(job_id), job_id) for job_id in changes]
    arguments = {"partitions": array([partition for partition, _ in keys]), "jobs": array(list(changes))}
    triggers = conn.execute(text(f"{_TRIGGERS} FOR UPDATE OF t"), arguments).all()
    key = (jobs.c.partition_id, jobs.c.job_id)
    selected = records.select_jobs().where(tuple_(*key).in_(keys), jobs.c.deleted_at.is_(None))
    locked_jobs = [*map(records.job_of, conn.execute(selected.order_by(*key).with_for_update(of=jobs)))]
    if conn.execute(text(_TRIGGERS), arguments).all() != triggers:
        raise StaleReadError
    now, trigger_of = database_now(conn), {trigger.job_id: trigger for trigger in triggers}
    rows, new_specs = [], {}
    for job in locked_jobs:
        new = changes[job.job_id](job)
        row = new and _row(LockedJob(job=job, trigger=trigger_of.get(job.job_id), now=now), new)
        if new and row:
            rows.append(row)
            if new.schedule and row["spec_id"] != trigger_of[job.job_id].spec_id:
                new_specs[row["spec_id"]] = new
    for spec_id in sorted(new_specs):  # in order, so that two requests cannot deadlock on them
        records.put_spec(conn, new_specs[spec_id])
    if rows:
        conn.execute(_UPDATE, {"rows": json_text(rows), "extras": known_extras()})
    if due_soon := next((row for row in rows if "fire_at" in row and row["fire_at"] - now <= HINT), None):
        records.wake(conn, due_soon["partition_id"])
    return {row["job_id"] for row in rows}


def _row(locked: LockedJob, new: JobDocument) -> dict[str, Any] | None:
    """Return the row of an edit for _UPDATE; None if the edit is not plain, or changes nothing."""
    job, trigger, now = locked.job, locked.trigger, locked.now
    old, document = parse_job(job.document), new.document()
    if (
        document == job.document
        or old.paused
        or new.paused
        or "workflow" in (old.task.kind, new.task.kind)
        or (old.name, old.after, old.service_level) != (new.name, new.after, new.service_level)
        or dict(references(job.document["task"])).keys() != dict(references(document["task"])).keys()
    ):
        return None
    row = {"partition_id": job.partition, "job_id": job.job_id, "version": job.version + 1, "at": now}
    row |= json_columns(new, document)
    if old.schedule is None and new.schedule is None:
        return row | {"spec_id": None}
    if trigger is None or new.schedule is None:
        return None
    if not same_times(old, new) and (
        trigger.scheduled_at <= now or new.service_level or isinstance(old.schedule, CalendarSchedule)
    ):
        return None
    if (due := next_trigger(locked, old, new)) is None:
        return None
    is_same_spec = (new.schedule, new.catch_up) == (old.schedule, old.catch_up)
    return row | {
        "spec_id": trigger.spec_id
        if is_same_spec
        else specs.spec_id_of(specs.spec_of(new.schedule, new.catch_up)),
        "fire_at": due.fire_at,
        "scheduled_at": due.scheduled_at,
        "limited": records.fires_singly(new),
    }
