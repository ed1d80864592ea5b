"""Edit jobs: update, pause, resume, delete. Each is one transaction that locks triggers, jobs, runs in this order.

`edit_all` makes every edit; a single one is a set of one.

An edit locks the schedule trigger, then the job row, and reads the trigger again: if another edit created or removed
it in between, the transaction starts over (`StaleReadError`), because locking a trigger after the job row could
deadlock with a node that holds the trigger and waits for the job. The version rises with every change, so a trigger
that a node has read before the edit is not fired.

Times that were due but not yet fired when a schedule is changed, paused or deleted are recorded as a gap, and so are
the times that passed while a job was paused, so that the history stays complete. An edit that does not change the
scheduled times, or those that are due, keeps the pending one. `live_runs.py` adapts the live runs.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import Connection, Row, and_, delete, select, text, tuple_, update
from sqlalchemy.dialects.postgresql import insert

from tocsin import schedules
from tocsin.errors import InvalidError, Problem, StaleVersionError
from tocsin.ids import partition_of
from tocsin.model.catch_up import stretch
from tocsin.model.defaults import known_extras
from tocsin.model.job import JobDocument
from tocsin.model.merge import is_same
from tocsin.model.problems import parse_job, problems_under
from tocsin.model.status import POSTPONED, GapReason, Reason, TriggerKind
from tocsin.store.dependencies import waits
from tocsin.store.edits import live_runs, stopping
from tocsin.store.jobs import Job, JobRef, creation, records, sql, workflow_id_locks
from tocsin.store.jobs.listing import JobFilter, deleted_ids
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
from tocsin.store.shards.arrays import array, json_text
from tocsin.store.shards.transactions import StaleReadError, driver
from tocsin.workflows.values.exact_json import body_of

# Index: triggers_job.
_TRIGGERS = """
SELECT t.* FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[])) AS k (partition_id, job_id)
JOIN triggers t USING (partition_id, job_id) WHERE t.kind = 'schedule' ORDER BY t.partition_id, t.job_id
"""
_LOCK_TRIGGERS = text(f"{_TRIGGERS} FOR UPDATE OF t")
# Read after the locks: the time, and whether the triggers are still those that were locked.
_NOW = text(f"SELECT clock_timestamp(), t.* FROM (VALUES (1)) AS one LEFT JOIN ({_TRIGGERS}) t ON true")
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Edit:
    """Change of one job. `change` returns the new document; a JobDocument counts as validated."""

    ref: JobRef
    change: Callable[[Job], Any]
    reason: str | None = None  # of a pause
    declares: bool = True  # the job of a started workflow becomes a declared job
    pointer: str = "#"  # place of the document in the request


class _Revision(NamedTuple):
    """Validated edit that changes its job."""

    edit: Edit
    locked: LockedJob
    old: JobDocument
    new: JobDocument
    due: Due | None
    job: Job  # after the edit


def _lock(conn: Connection, refs: Sequence[JobRef], *, deleted: bool = False) -> list[LockedJob]:
    """Lock triggers and jobs of one team. Raises NotFoundError. Index: triggers_job, jobs_pkey."""
    ids = [ref.job_id or records.get(conn, ref).job_id for ref in refs]
    partitions = [ref.partition for ref in refs]
    keys = {"partitions": array(partitions), "jobs": array(ids)}
    key = (jobs.c.partition_id, jobs.c.job_id)
    trigger_of = {row.job_id: row for row in conn.execute(_LOCK_TRIGGERS, keys)}
    selected = records.select_jobs().where(
        tuple_(*key).in_([*zip(partitions, ids, strict=True)]), jobs.c.namespace == refs[0].namespace
    )
    rows = {row.job_id: row for row in conn.execute(selected.order_by(*key).with_for_update(of=jobs))}
    current = conn.execute(_NOW, keys).all()
    if {row.job_id: row[1:] for row in current if row.job_id} != trigger_of:
        raise StaleReadError
    locked = []
    for ref, job_id in zip(refs, ids, strict=True):
        job = records.existing(ref, rows.get(job_id), deleted=deleted)
        trigger = trigger_of.get(job_id)
        job = replace(job, next_run_at=next_run_at(job.document, trigger.scheduled_at if trigger else None))
        locked.append(LockedJob(job=job, trigger=trigger, now=current[0][0]))
    return locked


def _check_version(job: Job, expected: Expected | None) -> None:
    if expected is not None and not expected(job.version):
        raise StaleVersionError(job.version)


def edit(
    conn: Connection,
    ref: JobRef,
    change: Callable[[dict[str, Any]], Any],
    expected: Expected | None = None,
    reason: str | None = None,
    *,
    declares: bool = True,
) -> Job:
    """Apply `change` to the document of one job. Raises StaleVersionError, and like `edit_all`."""

    def checked_change(job: Job) -> Any:
        _check_version(job, expected)
        return change(job.document)

    return edit_all(conn, [Edit(ref=ref, change=checked_change, reason=reason, declares=declares)])[0][0]


def edit_all(conn: Connection, edits: Sequence[Edit]) -> list[tuple[Job, bool]]:
    """Edit distinct jobs of one team and shard; return each job, and whether it has changed.

    An unchanged job is not written and keeps its version. Raises NotFoundError, InvalidError, ConflictError.
    """
    results = []
    revisions = []
    for item, locked in zip(edits, _lock(conn, [item.ref for item in edits]), strict=True):
        with problems_under(item.pointer):
            revision = _revise(item, locked)
        results.append((revision.job if revision else locked.job, revision is not None))
        revisions += [revision] if revision else []
    if revisions:
        _declare(conn, revisions)
        _write(conn, revisions)
    for _, locked, old, new, _, _ in revisions:
        if new.after != old.after or (new.after and new.paused != old.paused):
            waits.change(driver(conn), locked.job.job_id, old.after, new.after, is_paused=new.paused)
        if _is_postponed(old, new):
            stopping.cancel(conn, locked.job.job_id, Reason.REPLACED, POSTPONED)
    live_runs.follow(
        driver(conn), [live_runs.Edit(item.job.job_id, item.old, item.new) for item in revisions]
    )
    return results


def _is_postponed(old: JobDocument, new: JobDocument) -> bool:
    """Return whether the only time of a job was replaced by another one."""
    match old.schedule, new.schedule:
        case schedules.AtSchedule(instant=before), schedules.AtSchedule(instant=after):
            return before != after
    return False


def is_unchanged(old: dict[str, Any], new: dict[str, Any]) -> bool:
    """Return whether two canonical documents describe the same job."""
    return is_same(old, new) and _body_text(old) == _body_text(new)


def _body_text(document: dict[str, Any]) -> str:
    """Return the body or arguments of the task as text, because the order of keys and the types of numbers matter."""
    return json.dumps(body_of(document["task"]))


def _revise(item: Edit, locked: LockedJob) -> _Revision | None:
    """Validate an edit and compute its result; None if it changes nothing. Raises InvalidError."""
    changed = item.change(locked.job)
    new = changed if isinstance(changed, JobDocument) else parse_job(changed)
    if is_unchanged(locked.job.document, document := new.document()):
        return None
    old = parse_job(locked.job.document)
    if new.name != old.name:
        detail = "the name of a job cannot change"
        fix = "create a job with the new name and delete this one"
        raise InvalidError([Problem(pointer="#/name", code="name_immutable", detail=detail, fix=fix)])
    due = next_trigger(locked, old, new)
    job = replace(
        locked.job,
        document=document,
        version=locked.job.version + 1,
        updated_at=locked.now,
        pause_reason=(locked.job.pause_reason if old.paused else item.reason) if new.paused else None,
        next_run_at=next_run_at(document, due.scheduled_at if due else None),
        replaced_schedule=None if old.paused or new.paused or same_times(old, new) else old.schedule,
    )
    return _Revision(item, locked, old, new, due, job)


def _declare(conn: Connection, revisions: Sequence[_Revision]) -> None:
    """Make the jobs of started workflows declared ones: they are listed, and neither overwritten nor removed."""
    workflows = {item.job.job_id: item for item in revisions if item.edit.declares and item.old.task.workflow}
    for started in workflow_id_locks.started_jobs(conn, workflows) if workflows else ():
        _, locked, _, new, _, job = workflows[started.job_id]
        before = locked.job.document
        is_replaced = (
            new.task.workflow is None or new.task.workflow.name != before["task"]["workflow"]["name"]
        )
        if (is_replaced or _body_text(job.document) != _body_text(before)) and (
            live := workflow_id_locks.live_run(conn, job.job_id)
        ):
            raise workflow_id_locks.id_taken(live, f"the task of {job.name} cannot be replaced")
        of_job = (workflow_jobs.c.partition_id == job.partition, workflow_jobs.c.job_id == job.job_id)
        conn.execute(update(workflow_jobs).where(*of_job).values(sort="job"))


def _write(conn: Connection, revisions: Sequence[_Revision]) -> None:
    """Store the jobs with their triggers, specs and gaps."""
    rows = []
    new_specs = {}
    for item, locked, old, new, due, job in revisions:
        trigger = locked.trigger
        row = creation.row_of(job.job_id, item.ref.namespace, new, job.document, due, locked.now)
        row |= {"version": job.version, "pause_reason": job.pause_reason, "had_trigger": trigger is not None}
        row |= {"workflow_kind": "job", "checked_to": locked.now}
        rows.append(row)
        if trigger is not None and (new.schedule, new.catch_up) == (old.schedule, old.catch_up):
            row["spec_id"] = trigger.spec_id
        elif new.schedule is not None:
            new_specs[row["spec_id"]] = new
        if not same_times(old, new):
            _shorten_excluded(conn, locked, old)
        if trigger is None or due is None or due.scheduled_at != trigger.scheduled_at:
            _record_unfired(conn, locked, old, GapReason.PAUSED if new.paused else GapReason.EDITED)
    for spec_id in sorted(new_specs):  # in order, so that two requests cannot deadlock on them
        creation.put_spec(conn, new_specs[spec_id])
    conn.exec_driver_sql(sql.UPDATE, {"rows": json_text(rows), "count": len(rows), "extras": known_extras()})
    if due_soon := next(filter(creation.is_due_soon, rows), None):
        records.wake(conn, due_soon["partition_id"])  # a node looks at all of its partitions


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
    of_job = (triggers.c.partition_id == job.partition, triggers.c.job_id == job.job_id)
    conn.execute(delete(triggers).where(*of_job, triggers.c.kind == str(TriggerKind.SCHEDULE)))


def _record_unfired(conn: Connection, locked: LockedJob, doc: JobDocument, reason: GapReason) -> None:
    """Record the scheduled times until now that were not fired as a gap: pending ones, or those during a pause.

    A paused job has no trigger. Each of its edits records the times since the previous one; the first of these edits
    paused the job.
    """
    if doc.schedule is None:
        return
    if doc.paused:
        first = schedules.next_after(doc.schedule, locked.job.updated_at)
        reason = GapReason.PAUSED
    else:
        first = locked.trigger.scheduled_at if locked.trigger is not None else None
    while first is not None and first <= locked.now:
        spec_id = creation.put_spec(conn, doc)
        gap = stretch(doc.schedule, first, locked.now)
        conn.execute(
            insert(gaps)
            .values(
                partition_id=locked.job.partition,
                job_id=locked.job.job_id,
                first_at=first,
                last_at=gap.last,
                count=gap.count,
                at_least=gap.at_least,
                job_version=locked.job.version,
                reason=gap.reason or reason,
                spec_id=spec_id,
            )
            .on_conflict_do_nothing()
        )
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

    Scheduled runs that have not begun are cancelled. `cancel_runs` cancels the others too, also after an earlier
    deletion. Raises NotFoundError when the job never existed.
    """
    if _is_deleted(conn, ref):
        for job_id in (
            deleted_ids(conn, JobFilter(namespace=ref.namespace, name=ref.name)) if cancel_runs else ()
        ):
            cancel_all(conn, job_id)
        return None
    if cancel_runs:  # their triggers must be locked before the job
        lock_run_triggers(conn, ref.job_id or records.get(conn, ref).job_id)
    (locked,) = _lock(conn, [ref], deleted=True)
    _check_version(locked.job, expected)
    if cancel_runs:
        cancel_all(conn, locked.job.job_id)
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
    stopping.cancel(conn, locked.job.job_id, Reason.JOB_DELETED, "the job was deleted")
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
