"""Jobs as tables and job files."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from tocsin.errors import ScheduleError
from tocsin.model.status import SERVER_FIELDS
from tocsin.model.tasks.target import describe_target
from tocsin_cli.views.emit import Cells, Item, Table
from tocsin_cli.views.times import Clock

if TYPE_CHECKING:
    from tocsin.model.job import JobDocument

_DURATIONS = (
    ("timeoutSec",),
    ("schedule", "everySec"),
    ("schedule", "jitterSec"),
    ("retryPolicy", "initialSec"),
    ("retryPolicy", "maxSec"),
    ("retryPolicy", "totalSec"),
    ("catchUp", "windowSec"),
    ("serviceLevel", "startWithinSec"),
    ("serviceLevel", "succeedWithinSec"),
)
_REFERENCE = re.compile(r"(?<!\$)(\$++)\{env:[^}]*\}")


def job_table(clock: Clock) -> Table:
    """Return the table of jobs, with times in the zone of each job."""

    def build(jobs: Sequence[Item], wide: bool) -> Cells:
        header = ["NAME", "STATUS", "SCHEDULE", "NEXT", "OWNER"]
        rows = [
            [job["name"], status(job), schedule_text(job), _next(job, clock), job.get("owner", "-")]
            for job in jobs
        ]
        if any("lastRun" in job for job in jobs):  # only lists of jobs have this field
            header.append("LAST")
            for row, job in zip(rows, jobs, strict=True):
                row.append(_last(job, clock))
        if wide:
            header += ["TIER", "TASK", "VERSION", "UPDATED", "ID"]
            for row, job in zip(rows, jobs, strict=True):
                row += [job.get("tier", "-"), _task(job), str(job.get("version", "-"))]
                row += [clock.show(job.get("updatedAt")), job.get("jobId", "-")]
        return header, rows

    return build


def status(job: Item) -> str:
    """Return `active`, `paused` (with the reason), `manual` (no schedule) or `done` (schedule has ended)."""
    if job.get("paused"):
        return f"paused ({job['pauseReason']})" if job.get("pauseReason") else "paused"
    if not job.get("schedule"):
        return "manual"
    return "active" if job.get("nextRunAt") else "done"


def schedule_text(job: Item) -> str:
    """Return a description of the schedule."""
    from tocsin import schedules

    if not job.get("schedule"):
        return "manual only"
    try:
        return schedules.describe(schedules.parse(job["schedule"]))
    except ScheduleError:  # a newer server may have schedules that this version does not know
        return str(job["schedule"])


def zone_name(job: Item) -> str | None:
    """Return the time zone of a job's schedule."""
    schedule = job.get("schedule")
    return schedule.get("timeZone") if isinstance(schedule, dict) else None


def _next(job: Item, clock: Clock) -> str:
    return clock.show(job.get("nextRunAt"), zone_name(job))


def _last(job: Item, clock: Clock) -> str:
    run = job.get("lastRun")
    return f"{run['status']} {clock.show(run['nominalTime'], zone_name(job))}" if run else "-"


def _task(job: Item) -> str:
    task = job.get("task")
    return f"{next(iter(task))} {describe_target(task)}".strip() if task else "-"


def document_of(job: Mapping[str, Any]) -> Item:
    """Return the job's document without the fields that the server adds."""
    return {key: value for key, value in job.items() if key not in SERVER_FIELDS}


def job_file(job: Item) -> Item:
    """Return the job file: without the fields that the server adds, and with durations such as `5m`."""
    from tocsin.model.workflow_limits import as_file

    document: Item = {key: _copy(value) for key, value in document_of(job).items()}
    for *path, key in _DURATIONS:
        holder: Any = document
        for step in path:
            holder = holder.get(step) if isinstance(holder, dict) else None
        if isinstance(holder, dict) and isinstance(holder.get(key), int | float):
            items = [_short(k, v) if k == key else (k, v) for k, v in holder.items()]
            holder.clear()
            holder.update(items)
    if isinstance(document.get("schedule"), dict):
        document["schedule"] = {k: v for k, v in document["schedule"].items() if v is not None}
    for holder, key in (
        (document.get("task") or {}, "http"),
        (document, "retryPolicy"),
        (document, "concurrency"),
        (document, "serviceLevel"),
    ):
        if isinstance(inner := holder.get(key), dict):
            holder[key] = {k: v for k, v in inner.items() if v is not None}
    if (
        document.get("paused") is False
    ):  # `paused: false` in a file would resume the job when the file is applied
        del document["paused"]
    return as_file(document)


def short_file(job: JobDocument) -> Item:
    """Return the job file without default values."""
    document = job.model_dump(mode="json", exclude_defaults=True)
    if schedule := document.get("schedule"):
        document["schedule"] = {key: value for key, value in schedule.items() if value}
    # The defaults of these fields depend on others.
    if job.task.notice is not None and "retryPolicy" not in document:
        document["retryPolicy"] = {"maxAttempts": job.retry_policy.max_attempts}
    if "max" in document.get("concurrency", ()):
        document["concurrency"]["overlap"] = str(job.concurrency.overlap)
    return job_file(document)


def _short(key: str, seconds: float) -> tuple[str, object]:
    from tocsin.schedules.values import duration_text

    duration = timedelta(seconds=seconds)
    exact = duration.microseconds % 1000 == 0 and abs(seconds - duration.total_seconds()) < 1e-9
    return (key.removesuffix("Sec"), duration_text(duration)) if exact else (key, seconds)


def _copy(value: Any) -> Any:
    """Return a deep copy in which text that looks like a reference to the environment is escaped."""
    if isinstance(value, dict):
        return {key: _copy(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_copy(item) for item in value]
    if not isinstance(value, str):
        return value
    end = value.rfind("}") + 1  # an unclosed reference is plain text
    return _REFERENCE.sub(r"\1\g<0>", value[:end]) + value[end:]
