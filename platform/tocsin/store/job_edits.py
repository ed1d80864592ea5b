"""Edit jobs: update, pause, resume, delete. Each is one transaction that locks triggers, job, runs in this order.

An edit locks the schedule trigger, then the job row, and reads the trigger again: if another edit created or removed
it in between, the transaction starts over (`StaleReadError`), because locking a trigger after the job row could
deadlock with a node that holds the trigger and waits for the job. The version rises with every change, so a trigger
that a node has read before the edit is not fired.

Times that were due but not yet fired when a schedule is changed, paused or deleted are recorded as a gap, and so are
the times that passed while a job was paused, so that the history stays complete. An edit that does not change the
scheduled times keeps the pending one, due or not.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, and_, delete, select, text, update
from sqlalchemy.dialects.postgresql import insert

from tocsin import schedules
from tocsin.errors import InvalidError, Problem, StaleVersionError
from tocsin.ids import partition_of
from tocsin.model.job import JobDocument
from tocsin.model.policy import stretch
from tocsin.model.problems import parse_job
from tocsin.model.status import GapReason, TriggerKind
from tocsin.store.attempts import edited_jobs
from tocsin.store.dependencies import waits
from tocsin.store.jobs import Job, JobRef, records, workflow_id_locks
from tocsin.store.jobs.next_trigger import (
    Due,
    due_at,
    never_fires,
    next_due,
    next_run_at,
    same_due_times,
    same_times,
)
from tocsin.store.runs.cancellation import cancel_all, lock_run_triggers
from tocsin.store.schema.tables import gaps, jobs, triggers, workflow_jobs
from tocsin.store.secrets.uses import put_uses
from tocsin.store.shards.transactions import StaleReadError, driver
from tocsin.workflows.exact_json import body_of

_TRIGGER = ("fire_at", "scheduled_at", "job_version")
# Read after the locks: the time, and whether the trigger is still the one that was locked. Index: triggers_job.
_NOW = text(f"""
SELECT clock_timestamp(), {", ".join(f"t.{name}" for name in _TRIGGER)} FROM (VALUES (1)) AS one
LEFT JOIN triggers t ON t.partition_id = :partition AND t.job_id = :job AND t.kind = 'schedule'
""")
# Service levels excuse a gap as a whole, so the times that it loses must be judged again. The lock waits for a check
# in progress. Index: checks_pkey, level_days_pkey.
_REWIND_CHECKS = text("""
WITH locked AS MATERIALIZED (
    SELECT level, checked_to FROM checks WHERE partition_id = :partition AND job_id = :job FOR UPDATE
), rewound AS (
    UPDATE checks c SET checked_to = :last FROM locked l
    WHERE c.partition_id = :partition AND c.job_id = :job AND c.level = l.level AND l.checked_to > clock_timestamp()
    RETURNING c.level
)
UPDATE level_days d SET excused = greatest(d.excused - :removed, 0) FROM rewound r
WHERE d.partition_id = :partition AND d.job_id = :job AND d.level = r.level
  AND d.day = CAST(:first AT TIME ZONE 'UTC' AS date)
""")
Expected = Callable[[int], bool]  # returns whether the caller accepts this version (If-Match)


@dataclass(frozen=True, slots=True, kw_only=True)
class LockedJob:
    """Job with its schedule trigger, both locked."""

    job: Job
    trigger: Row[Any] | None
    now: datetime


def lock(conn: Connection, ref: JobRef, expected: Expected | None, *, deleted: bool = False) -> LockedJob:
    """Lock trigger and job. Raises NotFoundError, StaleVersionError. Index: triggers_job, jobs_pkey."""
    job_id = ref.job_id or records.get(conn, ref).job_id
    trigger_condition = _schedule_trigger(job_id)
    trigger = conn.execute(select(triggers).where(trigger_condition).with_for_update()).first()
    by_id = replace(ref, job_id=job_id, name=None)
    job = records.get(conn, by_id, deleted=deleted, lock=True)
    now, *present = conn.execute(_NOW, {"partition": partition_of(job_id), "job": job_id}).one()
    if tuple(present) != (
        tuple(getattr(trigger, name) for name in _TRIGGER) if trigger else (None,) * len(_TRIGGER)
    ):
        raise StaleReadError
    if expected is not None and not expected(job.version):
        raise StaleVersionError(job.version)
    return LockedJob(
        job=replace(job, next_run_at=next_run_at(job.document, trigger.scheduled_at if trigger else None)),
        trigger=trigger,
        now=now,
    )


def _schedule_trigger(job_id: UUID) -> Any:
    return and_(
        triggers.c.partition_id == partition_of(job_id),
        triggers.c.job_id == job_id,
        triggers.c.kind == str(TriggerKind.SCHEDULE),
    )


def edit(
    conn: Connection,
    ref: JobRef,
    change: Callable[[dict[str, Any]], Any],
    expected: Expected | None = None,
    reason: str | None = None,
    *,
    declares: bool = True,
) -> Job:
    """Apply `change` to the job's document, validate the result, and store it if it differs.

    `change` may return a JobDocument, which counts as validated. An unchanged document writes nothing and keeps its
    version. `declares`: the job of a started workflow becomes a declared job. Raises InvalidError, ConflictError.
    """
    locked = lock(conn, ref, expected)
    changed = change(locked.job.document)
    old = parse_job(locked.job.document)
    new = changed if isinstance(changed, JobDocument) else parse_job(changed)
    if new.document() == locked.job.document and _body_text(new) == _body_text(old):
        return locked.job
    if new.name != old.name:
        raise InvalidError(
            [
                Problem(
                    pointer="#/name",
                    code="name_immutable",
                    detail="the name of a job cannot change",
                    fix="create a job with the new name and delete this one",
                )
            ]
        )
    if declares and old.task.kind == "workflow" and workflow_id_locks.is_started(conn, locked.job.job_id):
        _declare(conn, locked.job, old, new)
    job = _write(conn, locked, old, new, reason)
    edited_jobs.follow(driver(conn), [edited_jobs.Edit(job.job_id, old, new)])
    put_uses(conn, job.job_id, ref.namespace, job.document["task"], locked.job.document["task"])
    if new.task.kind == "workflow":
        records.put_workflow(conn, job.job_id)
    if new.service_level is not None or old.service_level is not None:
        records.put_checks(conn, job.job_id, new, locked.now)
    if new.after != old.after:
        records.put_upstreams(conn, job.job_id, ref.namespace, new)
        waits.change(driver(conn), job.job_id, new.after)
    return job


def _declare(conn: Connection, job: Job, old: JobDocument, new: JobDocument) -> None:
    """Make the job of a started workflow a declared one: it is listed, and neither overwritten nor removed."""
    is_replaced = (
        new.task.workflow is None or new.task.workflow.name != job.document["task"]["workflow"]["name"]
    )
    if (is_replaced or _body_text(new) != _body_text(old)) and (
        live := workflow_id_locks.live_run(conn, job.job_id)
    ):
        raise workflow_id_locks.id_taken(live, f"the task of {job.name} cannot be replaced")
    of_job = (workflow_jobs.c.partition_id == job.partition, workflow_jobs.c.job_id == job.job_id)
    conn.execute(update(workflow_jobs).where(*of_job).values(sort="job"))


def _body_text(doc: JobDocument) -> str:
    """Return the body or arguments of the task as text, because the order of keys and the types of numbers matter."""
    return json.dumps(body_of(doc.document()["task"]))


def _write(
    conn: Connection, locked: LockedJob, old: JobDocument, new: JobDocument, reason: str | None
) -> Job:
    job, version = locked.job, locked.job.version + 1
    due, document = next_trigger(locked, old, new), new.document()
    keeps_pause = new.paused and old.paused
    pause_reason = job.pause_reason if keeps_pause else reason if new.paused else None
    same_spec = locked.trigger is not None and (new.schedule, new.catch_up) == (old.schedule, old.catch_up)
    spec_id = (
        locked.trigger.spec_id if locked.trigger is not None and same_spec else records.put_spec(conn, new)
    )
    conn.execute(
        update(jobs)
        .where(jobs.c.partition_id == job.partition, jobs.c.job_id == job.job_id)
        .values(
            updated_at=locked.now, spec_id=spec_id, pause_reason=pause_reason, version=version, json_version=version,
            **records.columns(new, document) | {"extras": records.changed_extras(new)},
        )
    )  # fmt: skip
    if not same_times(old, new):
        _shorten_excluded(conn, locked, old)
    if locked.trigger is None or due is None or due.scheduled_at != locked.trigger.scheduled_at:
        _record_unfired(conn, locked, old, GapReason.PAUSED if new.paused else GapReason.EDITED)
    if locked.trigger is not None and due is None:
        _remove_trigger(conn, job)
    if due is not None:
        records.put_schedule_trigger(
            conn, job.job_id, new, due, version=version, spec_id=spec_id, now=locked.now,
            instead=None if locked.trigger is None else _schedule_trigger(job.job_id),
        )  # fmt: skip
    return replace(
        job,
        document=document,
        version=version,
        updated_at=locked.now,
        pause_reason=pause_reason,
        next_run_at=next_run_at(document, due.scheduled_at if due else None),
    )


def next_trigger(locked: LockedJob, old: JobDocument, new: JobDocument) -> Due | None:
    """Return the trigger after the edit: the pending time if it is still scheduled, otherwise the next one."""
    if new.schedule is not None and same_times(old, new):
        if locked.trigger is None:
            return None  # the schedule has ended, and the edit does not change it
        return due_at(locked.job.job_id, new.schedule, locked.trigger.scheduled_at)
    if new.schedule and locked.trigger and same_due_times(old, new, locked.trigger.scheduled_at, locked.now):
        return due_at(locked.job.job_id, new.schedule, locked.trigger.scheduled_at)
    changed = new.schedule is not None and new.schedule != old.schedule
    if changed and new.schedule and schedules.next_after(new.schedule, locked.now) is None:
        raise never_fires(new.schedule, locked.now)
    return next_due(locked.job.job_id, new, locked.now)


def _remove_trigger(conn: Connection, job: Job) -> None:
    conn.execute(delete(triggers).where(_schedule_trigger(job.job_id)))


def _record_unfired(conn: Connection, locked: LockedJob, doc: JobDocument, reason: GapReason) -> None:
    """Record the scheduled times until now that were not fired as a gap: pending ones, or those during a pause.

    A paused job has no trigger. Each of its edits records the times since the previous one; the first of these edits
    paused the job.
    """
    if doc.schedule is None:
        return
    if doc.paused:
        first, reason = schedules.next_after(doc.schedule, locked.job.updated_at), GapReason.PAUSED
    else:
        first = locked.trigger.scheduled_at if locked.trigger is not None else None
    while first is not None and first <= locked.now:
        spec_id = records.put_spec(conn, doc)
        gap = stretch(doc.schedule, first, locked.now)
        conn.execute(
            insert(gaps)
            .values(
                partition_id=locked.job.partition, job_id=locked.job.job_id, first_at=first, last_at=gap.last,
                count=gap.count, at_least=gap.at_least, job_version=locked.job.version,
                reason=gap.reason or reason, spec_id=spec_id,
            )
            .on_conflict_do_nothing()
        )  # fmt: skip
        first = schedules.next_stop(doc.schedule, gap.last)


def _shorten_excluded(conn: Connection, locked: LockedJob, doc: JobDocument) -> None:
    """End the gap of an excluded day now: it was recorded in the morning, and the rest of the day may change."""
    schedule = doc.schedule
    if not isinstance(schedule, schedules.CalendarSchedule) or schedule.exclusions is None:
        return
    present = and_(
        gaps.c.partition_id == locked.job.partition,
        gaps.c.job_id == locked.job.job_id,
        gaps.c.first_at <= locked.now,
        gaps.c.last_at > locked.now,
        gaps.c.reason == str(GapReason.EXCLUDED),
    )
    for first, count in conn.execute(select(gaps.c.first_at, gaps.c["count"]).where(present)).all():
        gap = stretch(schedule, first, locked.now)
        values = {"last_at": gap.last, "count": gap.count, "at_least": gap.at_least}
        conn.execute(update(gaps).where(present, gaps.c.first_at == first).values(values))
        key = {"partition": locked.job.partition, "job": locked.job.job_id}
        conn.execute(_REWIND_CHECKS, key | {"first": first, "last": gap.last, "removed": count - gap.count})


def set_paused(
    conn: Connection, ref: JobRef, paused: bool, reason: str | None = None, expected: Expected | None = None
) -> Job:
    """Pause or resume a job. If it already is in that state, it stays unchanged, including the reason."""
    return edit(conn, ref, lambda document: {**document, "paused": paused}, expected, reason, declares=False)


def remove(
    conn: Connection, ref: JobRef, expected: Expected | None = None, *, cancel_runs: bool = False
) -> Job | None:
    """Delete the job but keep its row for the history. Returns None when it was already deleted.

    Its live runs continue unless `cancel_runs` is set. Raises NotFoundError when the job never existed.
    """
    if _is_deleted(conn, ref):
        return None
    if cancel_runs:  # their triggers must be locked before the job
        lock_run_triggers(conn, ref.job_id or records.get(conn, ref).job_id)
    locked = lock(conn, ref, expected, deleted=True)
    if locked.job.deleted_at is not None:
        return None
    document = parse_job(locked.job.document)
    _shorten_excluded(conn, locked, document)
    _record_unfired(conn, locked, document, GapReason.DELETED)
    _remove_trigger(conn, locked.job)
    conn.execute(
        update(jobs)
        .where(jobs.c.partition_id == partition_of(locked.job.job_id), jobs.c.job_id == locked.job.job_id)
        .values(deleted_at=locked.now, version=locked.job.version + 1, updated_at=locked.now)
    )
    if cancel_runs:
        cancel_all(conn, locked.job.job_id)
    return locked.job


def _is_deleted(conn: Connection, ref: JobRef) -> bool:
    """Return whether all jobs with this name are deleted."""
    if ref.name is None:
        return False
    rows = conn.execute(
        select(jobs.c.deleted_at).where(
            jobs.c.partition_id == ref.partition,
            jobs.c.namespace == ref.namespace,
            jobs.c.name == ref.name,
        )
    ).all()
    return bool(rows) and all(row.deleted_at is not None for row in rows)
