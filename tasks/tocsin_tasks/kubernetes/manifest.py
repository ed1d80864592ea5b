"""Manifest of the Job that executes one attempt. Pure."""

from __future__ import annotations

import math
from typing import Any

from tocsin.ids import RunKey, parse_run_id
from tocsin.model.secret_reference import fill_secrets
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.execution.programs import run_variables

Object = dict[str, Any]
ATTEMPT_LABEL = "tocsin.attempt"  # of the Job and its pod; the value is the Job's name
DEADLINE_MARGIN = 60  # seconds after the timeout at which the cluster ends a Job without a worker
KEEP_SECONDS = 3600  # time after which the cluster removes a Job that has ended


def name_of(claimed: Claimed) -> str:
    """Return the name of the attempt's Job, which is the same on every worker."""
    return f"tocsin-{str(claimed.lease.key).removeprefix('run_')}-{claimed.lease.attempt}"


def attempt_of(name: str) -> tuple[RunKey, int] | None:
    """Return the run and the attempt of a Job's name; None for any other name."""
    run, _, attempt = name.removeprefix("tocsin-").partition("-")
    key = parse_run_id(f"run_{run}")
    return (key, int(attempt)) if key and attempt.isdecimal() else None


def job_manifest(claimed: Claimed, template: Object, cron_job: Object | None = None) -> Object:
    """Return the Job for a pod template, which is not changed. Retries are left to tocsin."""
    name = name_of(claimed)
    variables = run_variables(claimed)
    inherited = _inherited_metadata(cron_job) if cron_job else {}
    metadata = template.get("metadata") or {}
    spec = template["spec"] | {"restartPolicy": "Never"}
    for field in ("initContainers", "containers"):
        if spec.get(field):
            spec[field] = [_with_variables(_without_restarts(item, field), variables) for item in spec[field]]
    label = {ATTEMPT_LABEL: name}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": inherited
        | {
            "name": name,
            "labels": inherited.get("labels", {}) | label | {"app.kubernetes.io/managed-by": "tocsin"},
            "annotations": inherited.get("annotations", {})
            | {"tocsin.job": f"{claimed.namespace}/{claimed.job_name}"},
        },
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": math.ceil(claimed.timeout) + DEADLINE_MARGIN,
            "ttlSecondsAfterFinished": KEEP_SECONDS,
            "template": template
            | {"metadata": metadata | {"labels": (metadata.get("labels") or {}) | label}, "spec": spec},
        },
    }


def _without_restarts(container: Object, field: str) -> Object:
    """Remove the rules by which Kubernetes 1.35 restarts a container despite the pod's policy, except in sidecars."""
    if field == "initContainers" and container.get("restartPolicy") == "Always":
        return container
    return {
        name: value
        for name, value in container.items()
        if name not in ("restartPolicy", "restartPolicyRules")
    }


def _inherited_metadata(cron_job: Object) -> Object:
    """Return the metadata that the CronJob's own Jobs have."""
    template = cron_job["spec"]["jobTemplate"].get("metadata") or {}
    own = cron_job.get("metadata") or {}
    metadata = {field: template.get(field) or {} for field in ("labels", "annotations")}
    if "uid" in own:
        # Argo CD would prune a Job with an application's label and no owner. Not the controller: the CronJob would
        # report an unexpected Job, and delete it for its history limit.
        owner = {"apiVersion": "batch/v1", "kind": "CronJob", "name": own["name"], "uid": own["uid"]}
        return metadata | {"ownerReferences": [owner]}
    return metadata


def _with_variables(container: Object, variables: dict[str, str]) -> Object:
    """Put the variables first, so that the container's own can refer to them with `$(NAME)`."""
    own_env = [entry for entry in container.get("env") or () if entry["name"] not in variables]
    return container | {
        "env": [{"name": name, "value": value} for name, value in variables.items()] + own_env
    }


def unescaped(value: Any) -> Any:
    """Return a part of a job's document with each `$${secret:…}` as the literal text that it stands for."""
    if isinstance(value, dict):
        return {key: unescaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [unescaped(item) for item in value]
    return fill_secrets(value, {}) if isinstance(value, str) else value
