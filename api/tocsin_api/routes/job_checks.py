"""Checks of a valid job document when a caller writes it: rules that refuse it, and warnings about probable mistakes.

`check_job` has two parts. A patch calls them separately, because its task is only complete in the transaction that
merges it. The start of a workflow needs only `check_task`.

The operator's policies are those of the API's own process. Workers check containers and addresses again before each
call, with theirs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any

from pydantic import ValidationError
from sqlalchemy import Connection, select

from tocsin import schedules
from tocsin.clock import now
from tocsin.errors import InvalidError, Problem
from tocsin.ids import partition_of_name
from tocsin.model.backfill import again_command
from tocsin.model.job import NAME_PATTERN, After, JobDocument
from tocsin.model.job_advice import job_warnings
from tocsin.model.references import missing_references
from tocsin.model.secret_reference import references
from tocsin.model.status import Overlap
from tocsin.model.tasks.task_model import Submission
from tocsin.schedules.advice import warnings_for
from tocsin.schedules.exclusions import excluded_at
from tocsin.schedules.values import duration_text, instant_text
from tocsin.store.cluster import features
from tocsin.store.dependencies.uses import check_circle
from tocsin.store.jobs import Job, JobRef, listing, records
from tocsin.store.jobs.past_runs import typical_duration
from tocsin.store.notifications.channel_uses import notifying_jobs
from tocsin.store.schema.tables import jobs
from tocsin.store.secrets.records import partition_of_secret, sealed
from tocsin.store.shards.transactions import driver
from tocsin.store.triggers import shifts
from tocsin_api.http.request import Call
from tocsin_api.http.responses import invalid
from tocsin_api.routes import quotas
from tocsin_api.routes.stopped_jobs import pause_warnings

_CHECKED_TIMES = 20  # upcoming scheduled times


def check_job(call: Call, doc: JobDocument) -> None:
    """Check a new or replaced job. Raises InvalidError, and ApiError for an exceeded quota."""
    check_task(call, doc)
    ref = JobRef(
        partition=partition_of_name(call.namespace, doc.name), namespace=call.namespace, name=doc.name
    )
    check_fields(call, ref, doc.document())


def check_fields(call: Call, ref: JobRef, fields: Mapping[str, Any]) -> None:
    """Check what the fields of a document or a merge patch refer to. Raises InvalidError.

    Invalid values in a patch are skipped: they are reported when the merged document is validated.
    """
    for channel in channels_in(fields):
        _check_channel_name(channel)
    check_secrets(call, fields.get("task"))
    _check_features(call, fields, ref.partition)
    if upstream := upstream_in(fields):
        name = ref.name or call.transaction(ref.partition, lambda conn: records.get(conn, ref)).name
        check_circle(call.settings.shards, call.namespace, name, upstream)


def channels_in(fields: Mapping[str, Any]) -> Sequence[str]:
    """Return the channels that a document or a merge patch names."""
    notify = fields.get("notify")
    names = notify.get("to") if isinstance(notify, dict) else notify
    listed = names if isinstance(names, list) else [names]
    return [name for name in listed if isinstance(name, str)][:10]


def _check_channel_name(name: str) -> None:
    """Refuse a name that no job can have. The model accepts it, because stored jobs may contain one."""
    if re.fullmatch(NAME_PATTERN, name):
        return
    subject = repr(name[:80])
    fix = "write the name of a channel: up to 128 letters, digits, dots, - and _"
    if "://" in name:  # not repeated: the URL of a webhook is a credential
        subject = "a URL"
        fix = "create a channel with the task {notice: {webhook: URL}}, and write its name here"
    elif "@" in name:
        fix = "create a channel with the task {notice: {email: ADDRESS}}, and write its name here"
    detail = f"{subject} is not a valid name of a channel"
    raise invalid("#/notify/to", "channel_name", detail, fix)


def upstream_in(fields: Mapping[str, Any]) -> Sequence[str]:
    """Return the upstream jobs that a document or a merge patch names."""
    try:
        return After.model_validate(fields["after"]).jobs if fields.get("after") else ()
    except ValidationError:
        return ()


def _check_features(call: Call, document: Any, partition: int) -> None:
    """Refuse a job document or a patch with features that a live process does not know yet. Raises InvalidError."""
    if not isinstance(document, Mapping):
        return
    problems = []
    for feature in features.used(document):
        in_partition = None if feature.role == "worker" else partition
        shard = None if in_partition is None else call.settings.shards.shard_of(partition)
        if problem := call.once((feature, shard), partial(_older_process, call, feature, in_partition)):
            problems.append(problem)
    if problems:
        raise InvalidError(problems)


def _older_process(call: Call, feature: features.Feature, partition: int | None) -> Problem | None:
    find = partial(features.older_process, feature=feature)
    return call.first_shard(find) if partition is None else call.transaction(partition, find)


def check_task(call: Call, doc: JobDocument) -> None:
    """Check a job's task without the database. Raises InvalidError, and ApiError for an exceeded quota."""
    if problems := doc.task.model.refusals(Submission(call.settings, call.namespace, doc.owner, doc.pool)):
        raise InvalidError(problems)
    quotas.check_payload(call, doc)


def warnings_of(job: Job, conn: Connection, *, is_new: bool = False) -> list[Problem]:
    """Return the warnings about fields and schedule, and those about the runs: lost, held and overlapping ones."""
    warnings = job_warnings(job.document) + ([] if is_new else pause_warnings(conn, job))
    if job.document.get("schedule") is None:
        return warnings
    schedule = schedules.parse(job.document["schedule"])
    warnings += schedule_warnings(schedule) + shift_warnings(job, conn, schedule)
    if not is_new and job.document["concurrency"]["overlap"] == Overlap.ALLOW:
        warnings += _overlapping(schedule, typical_duration(conn, job.job_id))
    return warnings


def schedule_warnings(schedule: schedules.Schedule) -> list[Problem]:
    """Return the warnings that depend only on the schedule."""
    return [Problem(**warning.as_dict()) for warning in warnings_for(schedule, now())]


def shift_warnings(job: Job, conn: Connection, schedule: schedules.Schedule) -> list[Problem]:
    """Return the warnings about shifted runs that are lost or doubled."""
    warnings = _lost_shift(job, conn, schedule)
    if job.replaced_schedule is not None:
        days = shifts.changed_days(driver(conn), job.job_id, job.replaced_schedule, schedule, job.updated_at)
        warnings += [_changed_day(job, day) for day in days]
    return warnings


def _changed_day(job: Job, changed: shifts.ChangedDay) -> Problem:
    before = instant_text(changed.before)
    after = changed.after and instant_text(changed.after)
    if changed.is_doubled:
        code = "shifted_day_repeats"
        detail = f"the run for {changed.day} was made at {before}, and is now made again at {after}"
        fix = f"if it must not be repeated, restore the exclusion until {after} has passed"
    else:
        code = "shifted_day_lost"
        detail = f"the run for {changed.day} was due at {before}, and is no longer made"
        command = again_command(job.name, changed.after) if changed.after else f"tocsin job run {job.name}"
        fix = f"run it now if it is needed: {command}"
    return Problem(pointer="#/schedule/except", code=code, detail=detail, fix=fix)


def _lost_shift(job: Job, conn: Connection, schedule: schedules.Schedule) -> list[Problem]:
    """Return a warning if `shift: previous` has moved the next time to one that has passed without a run."""
    # A time that a node has yet to fire is not lost.
    until = min(now(), (job.next_run_at or now()) - timedelta(microseconds=1))
    lost = None if job.document["paused"] else shifts.next_lost(driver(conn), job.job_id, schedule, until)
    if lost is None:
        return []
    at, moved_to = map(instant_text, lost)
    problem = Problem(
        pointer="#/schedule/except/shift",
        code="shifted_into_past",
        detail=f"the time {at} is moved to {moved_to}, which has passed without a run",
        fix=f"run it now if it is needed: {again_command(job.name, lost[1])}",
    )
    return [problem]


def missing_jobs(call: Call, *, channels: Sequence[str], upstream: Sequence[str]) -> list[Problem]:
    """Return a warning for each channel or upstream job that does not exist yet; files may arrive in any order."""
    return list(missing_references(channels, upstream, partial(_document_of, call)))


def channels_in_use(call: Call, names: Sequence[str]) -> list[Problem]:
    """Return a warning for each of these jobs that is the channel of others."""
    return [
        Problem(
            pointer="#/name",
            code="channel_in_use",
            detail=f"without the channel {channel}, messages about {', '.join(users)} are not delivered",
            fix="change `notify` of these jobs",
        )
        for channel, users in notifying_jobs(call.settings.shards, call.namespace, names).items()
    ]


def _document_of(call: Call, name: str) -> dict[str, Any]:
    """Return the document of a job of the caller's team; empty if there is none."""
    partition = partition_of_name(call.namespace, name)
    read = partial(listing.by_names, namespace=call.namespace, names=[name])
    rows = call.once(("job", name), lambda: call.transaction(partition, read))
    return rows[0].document if rows else {}


def _overlapping(schedule: schedules.Schedule, typical: timedelta | None) -> list[Problem]:
    if typical is None:
        return []
    intervals = [b - a for a, b in pairwise(schedules.preview(schedule, now(), _CHECKED_TIMES))]
    if not intervals or typical <= min(intervals):
        return []
    rounded = timedelta(seconds=round(typical.total_seconds(), 1))
    typical_text = duration_text(rounded)
    interval = duration_text(min(intervals))
    overlapping = Problem(
        pointer="#/concurrency/overlap",
        code="overlaps_itself",
        detail=f"runs take {typical_text} (median of recent runs) but start every {interval}",
        fix="set `overlap` to `skip` or `queue`, or run the job less often",
    )
    return [overlapping]


def excluded_now(conn: Connection, ref: JobRef, at: datetime) -> list[Problem]:
    """Return a warning if the job's schedule excludes this time of a manual run. Index: jobs_pkey or jobs_name."""
    with_exclusions = jobs.c.definition["schedule"].has_key("except")
    raw = conn.execute(
        select(jobs.c.definition["schedule"]).where(records.matching(ref), with_exclusions)
    ).scalar_one_or_none()
    schedule = None if raw is None else schedules.parse(raw)
    if not isinstance(schedule, schedules.CalendarSchedule) or schedule.exclusions is None:
        return []
    if (excluded := excluded_at(schedule.exclusions, schedule.time_zone, at)) is None:
        return []
    warning = Problem(
        pointer="#/schedule/except",
        code="excluded_time",
        detail=f"the schedule excludes this time: {excluded.reason}",
        fix="cancel the run unless it is meant to run anyway",
    )
    return [warning]


def check_secrets(call: Call, task: Any) -> None:
    """Raise InvalidError if a task refers to secrets that do not exist."""
    used = list(references(task, "#/task"))
    missing = {name for name, _ in used if not _secret_exists(call, name)} if used else set()
    if missing:
        raise InvalidError(
            [
                Problem(
                    pointer=pointer,
                    code="secret_missing",
                    detail=f"secret {name!r} does not exist",
                    fix=f"create it first: tocsin secret set {name}",
                )
                for name, pointer in used
                if name in missing
            ]
        )


def _secret_exists(call: Call, name: str) -> bool:
    namespace = call.namespace
    partition = partition_of_secret(namespace, name)
    read = partial(sealed, namespace=namespace, name=name)
    return call.once(("secret", name), lambda: call.transaction(partition, read)) is not None
