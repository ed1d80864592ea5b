"""The document `defaults` of a job file, merged under the jobs that follow it. Pure."""

from __future__ import annotations

from typing import Any

from tocsin.model.job import EXTRAS
from tocsin.model.merge import field_of, kinds_of, long_forms, overlay
from tocsin.model.tasks.celery_task import TASK_NAME
from tocsin.model.workflow_limits import implied_limits, lists_limits, with_limits
from tocsin.schedules.keys import as_mapping

# A channel cannot have these, or would lose messages with values that are meant for jobs.
_NOT_FOR_CHANNELS = ("schedule", *EXTRAS, "retryPolicy", "concurrency", "catchUp", "timeout", "paused")
_NEED_SCHEDULE = ("serviceLevel", "after", "catchUp")


def with_defaults(defaults: dict[str, Any], job: dict[str, Any]) -> dict[str, Any]:
    """Return the job with the defaults that it does not override, in any spelling of either."""
    if not defaults:
        return job
    task = job.get("task")
    if isinstance(task, dict) and "notice" in task:
        defaults = {
            name: value for name, value in defaults.items() if field_of(name) not in _NOT_FOR_CHANNELS
        }
    under = _expanded(defaults, job)
    over = _expanded(job, defaults)
    if "schedule" not in job and isinstance(under.get("schedule"), dict) and not kinds_of(under["schedule"]):
        del under["schedule"]  # only options such as a time zone: the job has no schedule
    if over.get("schedule", under.get("schedule")) is None:
        under = {name: value for name, value in under.items() if field_of(name) not in _NEED_SCHEDULE}
    merged = overlay(under, over, keeps_null=True)
    limit = over.get("concurrency")
    if (
        isinstance(limit, dict)
        and "overlap" not in limit
        and any(value and field_of(name) in ("key", "perMinute") for name, value in limit.items())
        and merged["concurrency"].get("overlap") in ("skip", "queue_one", "cancel_running")
    ):
        merged["concurrency"]["overlap"] = "queue"  # the only overlap policy that these limits allow
    # Only the job's own options limit its workflow, unless the defaults list the limits.
    if lists_limits(job):
        return merged
    listed = merged["task"]["workflow"]["limits"] if lists_limits(merged) else []
    if not isinstance(listed, list):
        return merged  # the validation refuses it
    return with_limits(merged, [*listed, *(limit for limit in implied_limits(job) if limit not in listed)])


def _expanded(job: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    """Return a job with objects instead of short forms, where `other` has an object to merge them with."""
    expanded = long_forms(job)
    if isinstance(schedule := job.get("schedule"), str):
        expanded["schedule"] = as_mapping(schedule)
    if isinstance(after := job.get("after"), str | list):
        expanded["after"] = {"jobs": after}
    if isinstance(task := job.get("task"), str) and TASK_NAME.fullmatch(task):
        expanded["task"] = {"celery": {"name": task}}
    objects = {field_of(name) for name, value in other.items() if isinstance(value, dict)}
    return {name: expanded[name] if name in objects else value for name, value in job.items()}
