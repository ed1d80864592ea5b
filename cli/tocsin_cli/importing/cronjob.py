"""Conversion of Kubernetes CronJobs to `kubernetes` jobs. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from tocsin.model.imported_entry import ImportedEntry, Result
from tocsin_cli.importing.conversion import (
    MAX_TIMEOUT,
    EntryError,
    Options,
    clock_change_notes,
    converted,
    refused,
)
from tocsin_cli.importing.expressions import rewrite
from tocsin_cli.importing.manifests import read_manifests

_HELM_ACTION = re.compile(r"\{\{[^{}]*\.(Values|Release|Chart)\b|\{\{-? *include ")
_TYPE_NAMES = {dict: "a mapping", str: "a text", int: "a whole number", bool: "true or false"}
_OVERLAP = {"Allow": "allow", "Replace": "cancel_running", "Forbid": "queue_one"}
_DEFAULT_BACKOFF_LIMIT = 6
_MAX_ATTEMPTS = 100
_MAX_TOTAL = 2_592_000  # seconds
_MIN_WINDOW, _MAX_WINDOW = 10, 31_536_000  # seconds


def from_cronjobs(path: str, text: str, options: Options) -> Iterator[ImportedEntry]:
    """Yield one row for each object of a file."""
    for line, manifest in read_manifests(text):
        entry = f"{path}:{line}"
        try:
            if isinstance(manifest, EntryError):
                raise manifest
            if not isinstance(manifest, dict) or manifest.get("kind") != "CronJob":
                kind = manifest.get("kind") if isinstance(manifest, dict) else None
                detail = f"{kind or 'this'} is not a CronJob"
                yield ImportedEntry(entry=entry, result=Result.SKIPPED, detail=detail)
                continue
            name = _required(manifest, "metadata.name", str)
            if not (namespace := _field(manifest, "metadata.namespace", str) or options.namespace):
                raise EntryError(f"the CronJob {name} names no namespace: pass --namespace")
            entry = f"{namespace}/{name}"
            notes: list[str] = []
            yield converted(entry, _document(manifest, namespace, name, options, notes), notes, options)
        except EntryError as error:
            yield refused(entry, error)


def _field(manifest: dict[str, Any], path: str, expected: type) -> Any:
    """Return a field, or None if it is missing. Raises EntryError if it has another type."""
    value: Any = manifest
    for key in path.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    if value is not None and type(value) is not expected:
        raise EntryError(f"{path} must be {_TYPE_NAMES[expected]}")
    return value


def _required(manifest: dict[str, Any], path: str, expected: type) -> Any:
    if not (value := _field(manifest, path, expected)):
        raise EntryError(f"{path} is missing; if this is a patch, import the output of `kubectl kustomize`")
    return value


def _document(
    manifest: dict[str, Any], namespace: str, name: str, options: Options, notes: list[str]
) -> dict[str, Any]:
    """Return the job of a CronJob, and add the differences to `notes`. Raises EntryError."""
    if _HELM_ACTION.search(json.dumps(manifest)):
        raise EntryError("this is a Helm template: import the output of `helm template`")
    for key in ("parallelism", "completions"):
        if (count := _field(manifest, f"spec.jobTemplate.spec.{key}", int)) not in (None, 1):
            raise EntryError(f"{key} is {count}, but a run has one pod: leave it in Kubernetes")
    if _field(manifest, "spec.jobTemplate.spec.podFailurePolicy", dict):
        raise EntryError("podFailurePolicy has no equivalent: remove it, and use retryPolicy.noRetryOn")
    template = _required(manifest, "spec.jobTemplate.spec.template", dict)
    pod = _required(manifest, "spec.jobTemplate.spec.template.spec", dict) | {"restartPolicy": "Never"}
    source = {"cronJob": name} if options.is_linked else {"template": template | {"spec": pod}}
    schedule = _schedule(manifest, options.zone)
    notes += clock_change_notes(schedule, "Kubernetes skips or repeats such a time", options.now)
    return {
        "name": f"{namespace}.{name}",
        "schedule": schedule,
        "task": {"kubernetes": {"namespace": namespace, **source}},
        "paused": bool(_field(manifest, "spec.suspend", bool)),
        **_attempt_limits(manifest, notes),
        **_late_run_policies(manifest),
    }


def _schedule(manifest: dict[str, Any], cluster_zone: str) -> dict[str, Any] | None:
    expression = _required(manifest, "spec.schedule", str).strip()
    zone = _field(manifest, "spec.timeZone", str) or cluster_zone
    if prefix := re.fullmatch(r"(?:CRON_)?TZ=(\S+)\s+(.*)", expression):
        zone, expression = prefix.groups()
    if expression.startswith("@every "):
        return {"every": expression.removeprefix("@every ").strip()}
    cron = rewrite(expression, is_kubernetes=True)
    return {"cron": cron, "timeZone": zone} if cron else None


def _attempt_limits(manifest: dict[str, Any], notes: list[str]) -> dict[str, Any]:
    backoff_limit = _field(manifest, "spec.jobTemplate.spec.backoffLimit", int)
    attempts = 1 + (_DEFAULT_BACKOFF_LIMIT if backoff_limit is None else backoff_limit)
    if attempts > _MAX_ATTEMPTS:
        notes.append(f"backoffLimit is lowered to {_MAX_ATTEMPTS} attempts")
    retry_policy = {"maxAttempts": min(attempts, _MAX_ATTEMPTS)}
    if deadline := _field(manifest, "spec.jobTemplate.spec.activeDeadlineSeconds", int):
        retry_policy["totalSec"] = min(deadline, _MAX_TOTAL)
        if deadline > MAX_TIMEOUT:
            notes.append("an attempt ends after 24h, before activeDeadlineSeconds")
    return {"timeoutSec": min(deadline or MAX_TIMEOUT, MAX_TIMEOUT), "retryPolicy": retry_policy}


def _late_run_policies(manifest: dict[str, Any]) -> dict[str, Any]:
    policy = _field(manifest, "spec.concurrencyPolicy", str) or "Allow"
    if policy not in _OVERLAP:
        raise EntryError(f"unknown concurrencyPolicy `{policy[:40]}`: write Allow, Forbid or Replace")
    deadline = _field(manifest, "spec.startingDeadlineSeconds", int)
    if deadline is None:
        # Under Forbid, Kubernetes starts the blocked time when the running Job ends.
        return {"concurrency": _OVERLAP[policy], "catchUp": "latest"}
    return {
        "concurrency": "skip" if policy == "Forbid" else _OVERLAP[policy],
        "catchUp": {"mode": "none", "windowSec": min(max(deadline, _MIN_WINDOW), _MAX_WINDOW)},
    }
