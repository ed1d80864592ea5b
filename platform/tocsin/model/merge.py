"""Merge patches (RFC 7396) on job documents, with support for alternative spellings.

A document has fields with two spellings (`timeout`, `timeoutSec`) and unions with exactly one key (`cron`, `every`,
`at`, `any`). The stored document is canonical; a patch with the other spelling, or another kind of schedule or task,
replaces the corresponding field instead of being added to it. The merged document is validated as a whole.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from tocsin.model.celery_attempts import with_patched_attempts
from tocsin.model.workflow_limits import patched_limits

# Objects whose keys the user chooses.
FREE_FIELDS = frozenset(
    {"labels", "headers", "json", "jsonBody", "kwargs", "context", "env", "secretFiles", "tmpfs", "template"}
)
# Field that a text sets where an object is expected: `concurrency: skip`.
SHORTHANDS = {"concurrency": "overlap", "catchUp": "mode", "notify": "to"}
KINDS = {"cron": ("cron",), "every": ("every", "everySec"), "at": ("at",), "any": ("any",)}
# Fields that the other kinds do not have.
_OWN = {
    "cron": ("gap", "fold", "dayMatch"),
    "any": ("gap", "fold", "dayMatch"),
    "every": ("anchor",),
}


def long_forms(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job with objects instead of its SHORTHANDS."""
    return job | {
        name: {key: job[name]}
        for name, key in SHORTHANDS.items()
        if isinstance(job.get(name), str | list if name == "notify" else str)
    }


def implies_queue(concurrency: dict[str, Any]) -> bool:
    """Return whether a `concurrency` limits the number of concurrent runs, and names no overlap policy."""
    fields = {field_of(key) for key, value in concurrency.items() if value is not None}
    return "overlap" not in fields and ("max" in fields or ("key" in fields and "perMinute" not in fields))


def field_of(key: object) -> str:
    """Return the name that all spellings of a field share: `timeLimit`, `timeLimitSec`, `time_limit_sec`."""
    return re.sub(r"_([a-z])", lambda match: match[1].upper(), str(key)).removesuffix("Sec")


def _header_of(key: object) -> str:
    return str(key).lower()


def _respelled(
    fields: dict[str, Any], patch: dict[str, Any], name_of: Callable[[object], str]
) -> dict[str, Any]:
    """Return the fields with the patch's spelling of each name."""
    spelled = {name_of(key): key for key in patch}
    return {key if key in patch else spelled.get(name_of(key), key): value for key, value in fields.items()}


def merge(target: Any, patch: Any, *, spellings: bool = False, keeps_null: bool = False) -> Any:
    """Return the target with the patch applied; neither is changed.

    With `spellings`, `x` also replaces `xSec`. With `keeps_null`, null is a value and removes nothing.
    """
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    if spellings:
        result = _respelled(result, patch, field_of)
    for key, value in patch.items():
        if value is None and not keeps_null:
            result.pop(key, None)
        else:
            below = spellings and field_of(key) not in FREE_FIELDS
            result[key] = merge(result.get(key), value, spellings=below, keeps_null=keeps_null)
    return result


def overlay(under: dict[str, Any], over: dict[str, Any], *, keeps_null: bool = False) -> dict[str, Any]:
    """Merge two jobs or parts of jobs. The kinds of the schedule and of the task are those of `over`."""
    schedule = under.get("schedule")
    new_schedule = over.get("schedule")
    if isinstance(schedule, dict) and isinstance(new_schedule, dict) and kinds_of(schedule):
        under = under | {"schedule": _without_old_kind(schedule, new_schedule)}
    task = under.get("task")
    new_task = over.get("task")
    if isinstance(task, dict) and isinstance(new_task, dict) and any(new_task.values()):
        under = under | {"task": {kind: task[kind] for kind in new_task if kind in task}}
        match task, new_task:
            case {"http": {"headers": dict(headers)} as http}, {"http": {"headers": dict(new_headers)}}:
                under["task"]["http"] = {**http, "headers": _respelled(headers, new_headers, _header_of)}
    merged: dict[str, Any] = merge(under, over, spellings=True, keeps_null=keeps_null)
    if isinstance(limit := over.get("concurrency"), dict):
        concurrency = merged["concurrency"]
        # An `allow` below would turn the new limit off.
        if concurrency.get("overlap") == "allow" and implies_queue(
            {"perMinute": concurrency.get("perMinute")} | limit
        ):
            concurrency["overlap"] = "queue"
    return merged


def merge_job(document: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    """Apply a patch to a canonical job document."""
    merged = overlay(document, patch)
    limit = patch.get("concurrency")
    if isinstance(limit, dict) and not limit.get("max"):
        # The stored `max` must not bring back an overlap policy that the patch removes.
        merged["concurrency"].setdefault("overlap", "queue" if merged["concurrency"].get("key") else "allow")
    return with_patched_attempts(patch, patched_limits(document, patch, merged))


def kinds_of(schedule: dict[str, Any]) -> set[str]:
    """Return the KINDS whose keys a schedule has."""
    return {kind for kind, keys in KINDS.items() if any(schedule.get(key) is not None for key in keys)}


def is_same(old: Any, new: Any) -> bool:
    """Return whether two JSON values are equal. Unlike `==`, this distinguishes false from 0 and true from 1."""
    if isinstance(old, dict) and isinstance(new, dict):
        return old.keys() == new.keys() and all(is_same(old[key], new[key]) for key in old)
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(is_same, old, new, strict=False))
    return old == new and isinstance(old, bool) == isinstance(new, bool)


def _without_old_kind(schedule: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    patch_kinds = kinds_of(patch)
    if len(patch_kinds) != 1:
        return schedule
    other = {key for kind in KINDS.keys() - patch_kinds for key in (*KINDS[kind], *_OWN.get(kind, ()))}
    other -= {key for kind in patch_kinds for key in _OWN.get(kind, ())}
    return {key: value for key, value in schedule.items() if key not in other}
