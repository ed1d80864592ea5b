"""Computation of the changes that `apply` makes, without requests to the server.

Jobs are compared in canonical form, including all defaults. `paused` is compared only if the file sets it, so that
applying a file does not resume a job that an operator has paused. A job is deleted only if it was removed from its
set (`tocsin apply --set`).

Weakness: a merge patch (RFC 7396) cannot set a null inside an object, so JSON bodies that need one are rejected.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from typing import Any

from tocsin import schedules
from tocsin.errors import ScheduleError
from tocsin.model.job import EXTRAS
from tocsin.model.workflow_limits import with_limits
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.files.jobfile import JobFile

_SHOWN_TIMES = 3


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
    """Planned action on a job. `body` is the POST body, or the merge patch against `version`."""

    name: str
    action: Action
    body: dict[str, Any]
    job_id: str | None = None
    version: int | None = None
    differences: tuple[Difference, ...] = ()
    next_before: tuple[datetime, ...] = ()
    next_after: tuple[datetime, ...] = ()
    document: dict[str, Any] | None = None  # the complete desired job
    keeps_paused: bool = False
    taken_from: str | None = None  # current set, if the job moves to another one
    drifted: bool = False  # changed on the server since the last apply


def plan_step(entry: JobFile, existing: Mapping[str, Any] | None, now: datetime) -> Step:
    """Return the step for a job file, given the server's job of that name."""
    document = _with_removed_extras(entry.job.document(), existing or {})
    if existing is None:
        next_times = _next_times(entry.job.schedule, now) if entry.job.schedule else ()
        return Step(
            name=entry.name, action=Action.CREATE, body=document, next_after=next_times, document=document
        )
    full_document = dict(document)
    if not entry.says_paused:
        del document["paused"]
    step = plan_update(existing, document, now)
    return replace(step, document=full_document, keeps_paused=not entry.says_paused)


def plan_update(existing: Mapping[str, Any], document: Mapping[str, Any], now: datetime) -> Step:
    """Return the step that changes an existing job to `document`. Fields missing in the document are not changed."""
    document = _with_removed_extras(document, existing)
    current = {key: existing.get(key) for key in document}
    patch = merge_patch(current, document)
    if _without_nulls(patched(current, patch)) != _without_nulls(document) or _nulls_lost(document, patch):
        raise Failure(
            f"cannot update {existing['name']}: a merge patch cannot set a null inside an existing JSON body",
            exit_code=ExitCode.INVALID,
            code="null_in_patch",
            fix="write the request body as text in `body`, or delete the job and create it again",
        )
    workflow = document.get("task", {}).get("workflow")
    if workflow and patch.keys() & {"timeoutSec", "retryPolicy"}:  # otherwise these would become limits
        patch["task"] = {"workflow": {}} | patch.get("task", {})
        patch = with_limits(patch, workflow.get("limits", ()))
    differences = tuple(_differences("", current, document))
    schedule_changed = any(
        item.field == "schedule" or item.field.startswith("schedule.") for item in differences
    )
    return Step(
        name=str(existing["name"]),
        action=Action.UPDATE if patch else Action.UNCHANGED,
        body=patch,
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


def merge_patch(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """Return the merge patch (RFC 7396) from `old` to `new`; null and missing values are equal."""
    patch: dict[str, Any] = {}
    for key in old.keys() | new.keys():
        before, after = old.get(key), new.get(key)
        if before == after:
            continue
        if isinstance(before, dict) and isinstance(after, dict):
            if inner_patch := merge_patch(before, after):
                patch[key] = inner_patch
        else:
            patch[key] = after
    return patch


def patched(old: Any, patch: Any) -> Any:
    """Return `old` after applying a merge patch."""
    if not isinstance(patch, dict):
        return patch
    result = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = patched(result.get(key), value)
    return result


def _nulls_lost(document: Mapping[str, Any], patch: Mapping[str, Any]) -> bool:
    """Return whether the patch changes a request body that must contain a null."""
    body = document.get("task", {}).get("http", {}).get("json")
    return _holds_null(body) and "json" in patch.get("task", {}).get("http", {})


def _holds_null(value: Any) -> bool:
    if isinstance(value, dict):
        return any(item is None or _holds_null(item) for item in value.values())
    return False


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    return value


def _differences(path: str, old: Any, new: Any) -> list[Difference]:
    if isinstance(old, dict) and isinstance(new, dict):
        differences = []
        for key in [*new, *(key for key in old if key not in new)]:
            differences += _differences(f"{path}.{key}" if path else key, old.get(key), new.get(key))
        return differences
    return [] if old == new else [Difference(field=path, before=old, after=new)]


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
