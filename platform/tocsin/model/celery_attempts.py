"""Attempts of a tracked Celery task that has used up its own retries. Pure.

Such a task is retried only if its job sets `maxAttempts`. A stored job contains every default, so a job that sets the
default number gets the condition `reported` in `retryOn`. Earlier releases can read that, and it has no effect there.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from tocsin.model.workflow_limits import DEFAULTS, implied_limits, set_options

_CONDITION = "reported"
_SPELLINGS = {"retryPolicy": "retry_policy", "retryOn": "retry_on", "noRetryOn": "no_retry_on"}


def sets_attempts(max_attempts: int, retry_on: Sequence[int | str]) -> bool:
    """Return whether a stored job with this retry policy sets `maxAttempts`."""
    return max_attempts != DEFAULTS["maxAttempts"] or _CONDITION in retry_on


def with_set_attempts(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job that is neither complete nor validated, with the condition if it needs one."""
    sets_default = set_options(job).get("maxAttempts") == DEFAULTS["maxAttempts"]
    return _with_condition(job, is_set=True) if sets_default and "maxAttempts" in implied_limits(job) else job


def with_patched_attempts(patch: Mapping[str, Any], merged: dict[str, Any]) -> dict[str, Any]:
    """Return a merged job whose condition follows `maxAttempts` in the patch, unless the patch has `retryOn`."""
    options = set_options(patch)
    policy = patch.get(_key(patch, "retryPolicy"))
    if "maxAttempts" not in options or not policy or _key(policy, "retryOn") in policy:
        return merged
    return _with_condition(merged, is_set=options["maxAttempts"] == DEFAULTS["maxAttempts"])


def with_explicit_conditions(patch: dict[str, Any], document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a patch that leads to this document, even if `maxAttempts` alone would change its conditions."""
    policy = patch.get("retryPolicy", {})
    if "celery" not in document["task"] or "maxAttempts" not in policy:
        return patch
    return patch | {"retryPolicy": policy | {"retryOn": document["retryPolicy"]["retryOn"]}}


def _with_condition(job: dict[str, Any], *, is_set: bool) -> dict[str, Any]:
    policy_key = _key(job, "retryPolicy")
    match job.get("task"), job.get(policy_key):
        case {"celery": {"completion": "callback"}}, dict(policy):
            conditions_key = _key(policy, "retryOn")
            conditions = policy.get(conditions_key, ())
            excluded = policy.get(_key(policy, "noRetryOn"), ())
        case _:
            return job
    if (
        not (isinstance(conditions, list | tuple) and isinstance(excluded, list | tuple))
        or _CONDITION in excluded
    ):
        return job
    conditions = [condition for condition in conditions if condition != _CONDITION] + [_CONDITION] * is_set
    return job | {policy_key: policy | {conditions_key: conditions}}


def _key(fields: Mapping[str, Any], name: str) -> str:
    """Return the spelling in which a field is written."""
    return _SPELLINGS[name] if _SPELLINGS[name] in fields else name
