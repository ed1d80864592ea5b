"""Merge patches (RFC 7396) on job documents, with support for alternative spellings.

A document has fields with two spellings (`timeout`, `timeoutSec`) and unions with exactly one key (`cron`, `every`,
`at`, `any`). The stored document is canonical; a patch with the other spelling, or another kind of schedule,
replaces the corresponding field instead of being added to it. The merged document is validated as a whole.
"""

from __future__ import annotations

from typing import Any

from tocsin.model.workflow_limits import patched_limits

_FREE = frozenset({"task", "labels"})
KINDS = {"cron": ("cron",), "every": ("every", "everySec"), "at": ("at",), "any": ("any",)}
# Fields that the other kinds do not have.
_OWN = {
    "cron": ("gap", "fold", "dayMatch"),
    "any": ("gap", "fold", "dayMatch"),
    "every": ("anchor",),
}


def merge(target: Any, patch: Any, *, spellings: bool = False) -> Any:
    """Return the target with the patch applied; neither is changed. With `spellings`, `x` also replaces `xSec`."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if spellings:
            _drop_other_spelling(result, key, patch)
        if value is None:
            result.pop(key, None)
        else:
            # Names below a task and the labels are chosen by the user.
            below = spellings and key not in _FREE
            result[key] = merge(result.get(key), value, spellings=below)
    return result


def _drop_other_spelling(result: dict[str, Any], key: str, patch: dict[str, Any]) -> None:
    for other in (f"{key}Sec", key.removesuffix("Sec")):
        if other not in patch:
            result.pop(other, None)


def merge_job(document: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    """Apply a patch to a canonical job document."""
    schedule, new = document.get("schedule"), patch.get("schedule")
    if isinstance(schedule, dict) and isinstance(new, dict):
        document = {**document, "schedule": _without_old_kind(schedule, new)}
    merged: dict[str, Any] = merge(document, patch, spellings=True)
    limit = patch.get("concurrency")
    if isinstance(limit, dict) and limit.get("key") and "overlap" not in limit:
        # The stored `allow` is a default that would hide the default of a key.
        stored = merged["concurrency"]
        if stored.get("overlap") == "allow" and (limit.get("max") or not stored.get("perMinute")):
            stored["overlap"] = "queue"
    return patched_limits(document, patch, merged)


def is_same(old: Any, new: Any) -> bool:
    """Return whether two JSON values are equal. Unlike `==`, this distinguishes false from 0 and true from 1."""
    if isinstance(old, dict) and isinstance(new, dict):
        return old.keys() == new.keys() and all(is_same(old[key], new[key]) for key in old)
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(is_same, old, new))
    return old == new and isinstance(old, bool) == isinstance(new, bool)


def _without_old_kind(schedule: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    patch_kinds = {kind for kind, keys in KINDS.items() if any(patch.get(key) is not None for key in keys)}
    if len(patch_kinds) != 1:
        return schedule
    other = {key for kind in KINDS.keys() - patch_kinds for key in (*KINDS[kind], *_OWN.get(kind, ()))}
    other -= {key for kind in patch_kinds for key in _OWN.get(kind, ())}
    return {key: value for key, value in schedule.items() if key not in other}
