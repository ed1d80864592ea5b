"""Job options that apply to a whole workflow: its timeout and its attempts.

A workflow has neither limit unless the job sets it. A stored job contains every default, so the options that apply
are listed in `limits` of the task. For a document without this list:

| Document | Limits |
|---|---|
| complete, as stored and as returned by the API | none |
| file with all fields, as printed by earlier releases | the options whose values are not the defaults |
| any other | the options that it contains |
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Any, Literal

from tocsin.errors import ScheduleError
from tocsin.schedules import values

Limit = Literal["timeout", "maxAttempts"]
DEFAULTS: dict[Limit, int] = {"timeout": 300, "maxAttempts": 3}
_PRINTED = {"apiVersion", "kind", "owner", "description", "labels", "concurrency", "catchUp", "tier", "pool"}


def has_timeout(task: Mapping[str, Any]) -> bool:
    """Return whether the job's timeout applies to its workflow, whose task is `task`."""
    return "timeout" in task.get("limits", ())


def has_attempts(task: Mapping[str, Any]) -> bool:
    """Return whether the job's retry policy allows a failed workflow to start again."""
    return "maxAttempts" in task.get("limits", ())


def lists_limits(job: Mapping[str, Any]) -> bool:
    """Return whether the document or merge patch has the list of limits."""
    return "limits" in (_workflow(job) or ())


def with_limits(job: dict[str, Any], limits: Iterable[str]) -> dict[str, Any]:
    """Return the job with this list of limits, if its task is a workflow."""
    workflow = _workflow(job)
    if workflow is None:
        return job
    return {**job, "task": {**job["task"], "workflow": {**workflow, "limits": list(limits)}}}


def implied_limits(job: Mapping[str, Any]) -> list[Limit]:
    """Return the limits of a document that is not complete and has no list."""
    return [
        limit
        for limit, value in set_options(job).items()
        if value is not None and not (_is_printed(job) and value == DEFAULTS[limit])
    ]


def patched_limits(
    before: Mapping[str, Any], patch: Mapping[str, Any], merged: dict[str, Any]
) -> dict[str, Any]:
    """Return the merged job with its list. An option in the patch becomes a limit, and null removes one."""
    listed = (_workflow(merged) or {}).get("limits", ())
    if not isinstance(listed, list | tuple):
        return merged  # the validation refuses it
    options = {} if lists_limits(patch) else set_options(patch)
    if _is_printed(patch):
        options = {
            limit: value for limit, value in options.items() if value != set_options(before).get(limit)
        }
    kept = [limit for limit in listed if not isinstance(limit, str) or limit not in options]
    return with_limits(merged, [*kept, *(limit for limit, value in options.items() if value is not None)])


def unused_values(job: Mapping[str, Any]) -> dict[Limit, Any]:
    """Return the options of a stored workflow that have other values than the defaults, but are not limits."""
    workflow = _workflow(job)
    return {
        limit: value
        for limit, value in set_options(job).items()
        if workflow is not None and limit not in workflow.get("limits", ()) and value != DEFAULTS[limit]
    }


def as_file(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job file that contains the options that are limits, and the list only if it is needed."""
    workflow = _workflow(job)
    if workflow is None:
        return job
    limits = workflow.get("limits", [])
    unused = unused_values(job)
    file = {**job, "task": {"workflow": {key: value for key, value in workflow.items() if key != "limits"}}}
    # Without its empty lists, the policy cannot be mistaken for one that an earlier release has printed.
    policy = {key: value for key, value in job.get("retryPolicy", {}).items() if value != []}
    if "maxAttempts" in limits:
        policy = {"maxAttempts": DEFAULTS["maxAttempts"], **policy}
    elif "maxAttempts" not in unused:
        policy.pop("maxAttempts", None)
    file |= {"retryPolicy": policy} if policy else {}
    if "timeout" in limits and "timeout" not in set_options(job):
        file["timeout"] = values.duration_text(timedelta(seconds=DEFAULTS["timeout"]))
    elif "timeout" not in (*limits, *unused):
        file.pop("timeout", None)
    return file if set(implied_limits(file)) == set(limits) else with_limits(file, limits)


def _workflow(job: Mapping[str, Any]) -> dict[str, Any] | None:
    task = job.get("task")
    workflow = task.get("workflow") if isinstance(task, dict) else None
    return workflow if isinstance(workflow, dict) else None


def _is_printed(job: Mapping[str, Any]) -> bool:
    policy = job.get("retryPolicy")
    return job.keys() >= _PRINTED and isinstance(policy, dict) and "noRetryOn" in policy


def set_options(job: Mapping[str, Any]) -> dict[Limit, Any]:
    """Return the values of the options in a document or a merge patch, which is not validated yet."""
    options: dict[Limit, Any] = {}
    for name in ("timeout", "timeoutSec", "timeout_sec"):
        if name in job:
            options["timeout"] = job[name]
    if isinstance(text := options.get("timeout"), str):
        with suppress(ScheduleError):
            duration = values.duration("timeout", text, low=timedelta(0), high=timedelta(days=3650))
            options["timeout"] = duration.total_seconds()
    for name in ("retryPolicy", "retry_policy"):
        policy = job.get(name, {})
        for attempts in ("maxAttempts", "max_attempts"):
            if policy is None or (isinstance(policy, dict) and attempts in policy):
                options["maxAttempts"] = policy and policy[attempts]
    return options


def canonical(document: dict[str, Any]) -> dict[str, Any]:
    """Return a complete document with sorted limits. Empty limits and an empty context are left out."""
    workflow = document["task"].get("workflow")
    if workflow is None:
        return document
    limits = sorted(set(workflow["limits"]), reverse=True)
    other_fields = {name: value for name, value in workflow.items() if name != "limits"}
    if not other_fields.get("context"):
        other_fields.pop("context", None)
    task = {**document["task"], "workflow": {**other_fields, **({"limits": limits} if limits else {})}}
    return {**document, "task": task}
