"""Computation of the changes that `apply` makes, without requests to the server.

Jobs are compared in canonical form, including all defaults. `paused` is compared only if the file sets it, so that
applying a file does not resume a job that an operator has paused. A job is deleted only if it was removed from its
set (`tocsin apply --set`).

In the body or arguments of a task, nulls, the types of numbers and the order of keys are differences too.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from typing import Any

from tocsin import schedules
from tocsin.errors import ScheduleError
from tocsin.model.catch_up import past_start
from tocsin.model.celery_attempts import with_explicit_conditions
from tocsin.model.job import EXTRAS
from tocsin.model.merge import is_same, merge
from tocsin.model.workflow_limits import with_limits
from tocsin.workflows.values.exact_json import body_of
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.files.jobfile import JobFile

_SHOWN_TIMES = 3
_BODY = re.compile(r"task\.\w+\.(json|args|kwargs)(\.|$)")


class Action(StrEnum):
    """Action on a job."""

    CREATE = "create"
    UPDATE = "update"
    UNCHANGED = "unchanged"
    DELETE = "delete"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """Changed field. `before` is None for a new field, `after` for a removed one."""

    field: str
    before: Any
    after: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """Planned action on a job, based on its `version`."""

    name: str
    action: Action
    job_id: str | None = None
    version: int | None = None
    differences: tuple[Difference, ...] = ()
    next_before: tuple[datetime, ...] = ()
    next_after: tuple[datetime, ...] = ()
    past_start: datetime | None = None  # of a new job, which catches up the times since then
    document: dict[str, Any] | None = None  # the complete desired job
    keeps_paused: bool = False
    stays_paused: bool = False  # the job is paused, and its file does not mention that
    taken_from: str | None = None  # current set, if the job moves to another one
    drifted: bool = False  # changed on the server since the last apply


def plan_step(entry: JobFile, existing: Mapping[str, Any] | None, now: datetime) -> Step:
    """Return the step for a job file, given the server's job of that name."""
    document = _with_removed_extras(entry.job.document(), existing or {})
    if existing is None:
        step = Step(name=entry.name, action=Action.CREATE, document=document)
        if (schedule := entry.job.schedule) is None:
            return step
        start = None if entry.job.paused else past_start(schedule, now)
        return replace(step, next_after=_next_times(schedule, now), past_start=start)
    full_document = dict(document)
    if not entry.says_paused:
        del document["paused"]
    step = plan_update(existing, document, now)
    stays_paused = bool(existing.get("paused")) and not entry.says_paused
    return replace(
        step, document=full_document, keeps_paused=not entry.says_paused, stays_paused=stays_paused
    )


def plan_update(existing: Mapping[str, Any], document: Mapping[str, Any], now: datetime) -> Step:
    """Return the step that changes an existing job to `document`. Fields missing in the document are not changed."""
    document = _with_removed_extras(document, existing)
    current = {key: existing.get(key) for key in document}
    differences = tuple(_differences("", current, document))
    schedule_changed = any(
        item.field == "schedule" or item.field.startswith("schedule.") for item in differences
    )
    return Step(
        name=str(existing["name"]),
        action=Action.UPDATE if differences else Action.UNCHANGED,
        job_id=existing.get("jobId"),
        version=existing.get("version"),
        differences=differences,
        next_before=_next_times_of(current.get("schedule"), now) if schedule_changed else (),
        next_after=_next_times_of(document.get("schedule"), now) if schedule_changed else (),
    )


def _with_removed_extras(document: Mapping[str, Any], existing: Mapping[str, Any]) -> dict[str, Any]:
    """Return the document with null for extras that only the existing job has; a document leaves out unused ones."""
    removed = [name for name in EXTRAS if existing.get(name) is not None and name not in document]
    return {**document, **dict.fromkeys(removed)}


def patch_to(existing: Mapping[str, Any], document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the merge patch that changes an existing job to `document`. Raises Failure (7) if there is none."""
    document = _with_removed_extras(document, existing)
    current = {key: existing.get(key) for key in document}
    patch = merge_patch(current, document)
    if not is_same(body_of(merge(current, patch)["task"]), body_of(document["task"])):
        raise Failure(
            f"cannot update {existing['name']}: a merge patch cannot set a null in the body or arguments of a task",
            exit_code=ExitCode.INVALID,
            code="null_in_patch",
            fix="write the job in a file and use `tocsin apply`",
        )
    if "max" in patch.get("concurrency", ()):  # alone, it would mean `queue`
        patch["concurrency"]["overlap"] = document["concurrency"]["overlap"]
    patch = with_explicit_conditions(patch, document)
    workflow = document["task"].get("workflow")
    if workflow and patch.keys() & {"timeoutSec", "retryPolicy"}:  # otherwise these would become limits
        patch["task"] = {"workflow": {}} | patch.get("task", {})
        patch = with_limits(patch, workflow.get("limits", ()))
    return patch


def merge_patch(old: Mapping[str, Any], new: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the merge patch (RFC 7396) from `old` to `new`, which are at the path `prefix` of a job."""
    removed = [key for key in old if key not in new and (old[key] is not None or _BODY.match(prefix))]
    patch: dict[str, Any] = dict.fromkeys(removed)
    for key, after in new.items():
        if isinstance(before := old.get(key), dict) and isinstance(after, dict):
            if inner_patch := merge_patch(before, after, f"{prefix}{key}."):
                patch[key] = inner_patch
        elif _differences(prefix + key, before, after):
            patch[key] = after
    return patch


def _differences(path: str, old: Any, new: Any) -> list[Difference]:
    differences = []
    is_equal = True
    if isinstance(old, dict) and isinstance(new, dict) and not (_BODY.match(path) and _hides_null(old, new)):
        for key in [*new, *(key for key in old if key not in new)]:
            differences += _differences(f"{path}.{key}" if path else key, old.get(key), new.get(key))
    else:
        is_equal = is_same(old, new)
    if _BODY.match(path):
        is_equal = json.dumps(old) == json.dumps(new)
    return differences if differences or is_equal else [Difference(field=path, before=old, after=new)]


def _hides_null(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Return whether a null was added or removed, which a difference of its key cannot show."""
    return any(old.get(key) is None and new.get(key) is None for key in old.keys() ^ new.keys())


def _next_times_of(schedule: Any, now: datetime) -> tuple[datetime, ...]:
    if not schedule:
        return ()
    try:
        return _next_times(schedules.parse(schedule), now)
    except ScheduleError:  # a newer server may have schedules that this version does not know
        return ()


@lru_cache(maxsize=4096)  # many jobs share a schedule
def _next_times(schedule: schedules.Schedule, now: datetime) -> tuple[datetime, ...]:
    return tuple(schedules.preview(schedule, now, _SHOWN_TIMES))
