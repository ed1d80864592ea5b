"""A value for each field of a job, and the smallest job in which it is valid."""

from __future__ import annotations

from typing import Any

from tocsin.model.merge import merge

SECRET, OTHER_SECRET = "${secret:a}", "${secret:b}"
URL, OTHER_URL = "https://a.example/", "https://b.example/x"
POD = {"spec": {"containers": [{"name": "main", "image": "a"}]}}
# What an object needs to be valid.
REQUIRED: dict[str, Any] = {
    "task.http": {"url": URL},
    "task.http.auth.basic": {"username": "a", "password": SECRET},
    "task.http.auth.oauth2": {"tokenUrl": URL, "clientId": "a", "clientSecret": SECRET},
    "task.http.tls": {"certificate": SECRET, "key": SECRET},
    "task.http.poll.success": {"pointer": "/a", "equals": [1]},
    "task.http.poll.failure": {"pointer": "/a", "equals": [1]},
    "task.celery": {"name": "a.b"},
    "task.command": {"run": ["a"], "user": "a"},
    "task.docker": {"image": "a"},
    "task.docker.registryAuth": {"username": "a", "password": SECRET},
    "task.function": {"name": "a.b"},
    "task.kubernetes": {"namespace": "a", "template": POD},
    "task.notice": {"webhook": URL},
    "task.notice.quiet": {"from": "22:00", "to": "07:00"},
    "task.workflow": {"name": "a.b"},
    "schedule.except": {"dates": ["2027-03-02"]},
    "after": {"jobs": ["x"]},
    "notify": {"to": ["x"]},
}
# Fields that replace their required neighbours.
REPLACES = {
    "script": ("run",), "cronJob": ("template",), "slack": ("webhook",), "email": ("webhook",),
    "status": ("pointer", "equals"), "at": ("cron",), "any": ("cron",), "everySec": ("cron",), "anchor": ("cron",),
}  # fmt: skip
_CALL = {"name": "c.d", "args": ["x"], "kwargs": {"k": "x"}}
_CONDITION = {"status": ["299"], "pointer": "/b", "equals": [2]}
_VALUES: dict[str, dict[str, Any]] = {
    "": {
        "name": "x", "owner": "x", "description": "x", "labels": {"k": "x"}, "timeoutSec": 7, "tier": "batch",
        "pool": "x", "paused": True,
    },
    "after.": {"jobs": ["y"], "when": "ended", "waitSec": 7},
    "catchUp.": {"mode": "none", "windowSec": 86_400},
    "concurrency.": {"overlap": "skip", "max": 2, "queueLimit": 1, "key": "shared", "perMinute": 1},
    "notify.": {"to": ["y"], "on": ["pause"]},
    "retryPolicy.": {
        "maxAttempts": 5, "initialSec": 7, "factor": 3, "maxSec": 11, "jitter": "none", "totalSec": 7,
        "retryOn": [404], "noRetryOn": ["exit 3"],
    },
    "schedule.": {
        "cron": "7 * * * *", "everySec": 7, "at": "2027-03-02T00:00:00Z", "any": ["1 1 * * *", "2 2 * * *"],
        "anchor": "2027-03-01T00:00:07Z", "timeZone": "Asia/Kolkata", "gap": "skip", "fold": "both", "dayMatch": "all",
        "start": "2027-03-02", "end": "2027-03-02", "jitterSec": 7,
    },
    "schedule.except.": {"dates": ["2027-03-03"], "weekdays": ["mon"], "holidays": "DE", "shift": "next"},
    "serviceLevel.": {"startWithinSec": 7, "succeedWithinSec": 7},
    "task.celery.": _CALL | {
        "queue": "x", "exchange": "x", "routingKey": "x", "priority": 7, "expiresSec": 7,
        "expiresAt": "2099-01-01T00:00:00Z", "timeLimitSec": 7, "softTimeLimitSec": 7, "headers": {"k": "x"},
        "completion": "callback", "appEntry": True,
    },
    "task.command.": {
        "run": ["x"], "script": "x", "shell": "/x", "user": "x", "env": {"K": "x"}, "stdin": "x", "workingDir": "/x",
        "stopGraceSec": 7,
    },
    "task.docker.": {
        "image": "x", "command": ["x"], "args": ["x"], "env": {"K": "x"}, "secretFiles": {"k": "x"}, "workingDir": "/x",
        "user": "7", "memory": "1Gi", "cpus": 2, "pids": 7, "tmpfs": {"/tmp": "1Mi"}, "network": "xx",
        "volumes": [{"name": "data", "path": "/x"}], "readOnlyRoot": False, "pull": "never", "stopGraceSec": 7,
    },
    "task.docker.registryAuth.": {"username": "x", "password": OTHER_SECRET},
    "task.function.": _CALL | {"stopGraceSec": 7},
    "task.http.": {
        "url": OTHER_URL, "method": "PUT", "headers": {"K": "x"}, "body": "x", "json": {"k": "x"},
        "expectStatus": ["404"], "followRedirects": True, "maxRedirects": 7, "completion": "callback",
    },
    "task.http.auth.": {"bearer": OTHER_SECRET},
    "task.http.auth.basic.": {"username": "x", "password": OTHER_SECRET},
    "task.http.auth.oauth2.": {
        "tokenUrl": OTHER_URL, "clientId": "x", "clientSecret": OTHER_SECRET, "scope": "x", "audience": "x",
        "clientAuth": "body",
    },
    "task.http.poll.": {"url": OTHER_URL, "intervalSec": 7},
    "task.http.poll.success.": _CONDITION,
    "task.http.poll.failure.": _CONDITION,
    "task.http.tls.": dict.fromkeys(("certificate", "key", "ca"), OTHER_SECRET),
    "task.kubernetes.": {
        "namespace": "x", "template": POD | {"metadata": {"annotations": {"k": "x"}}}, "cronJob": "x",
        "startTimeoutSec": 7,
    },
    "task.notice.": {"slack": OTHER_URL, "webhook": OTHER_URL, "email": ["x@example.com"], "json": {"k": "x"}},
    "task.notice.quiet.": {"from": "21:00", "to": "08:00", "timeZone": "Asia/Kolkata"},
    "task.workflow.": _CALL | {"context": {"k": "x"}, "limits": ["timeout"]},
}  # fmt: skip
VALUES = {prefix + name: value for prefix, values in _VALUES.items() for name, value in values.items()}
# Constants, and other spellings of fields with a value.
WITHOUT_VALUE = {"apiVersion", "kind", "schedule.every", "schedule.jitter", "schedule.dialect"}


def nested(field: str, value: Any) -> Any:
    for name in reversed(field.split(".")):
        value = {name: value}
    return value


def base_job(field: str, kind: str = "http") -> Any:
    """Return the job to which the field is added."""
    kind = field.split(".")[1] if field.startswith("task.") else kind
    job = {"name": "a", "task": {kind: REQUIRED[f"task.{kind}"]}}
    job = merge(job, {} if kind == "notice" else {"schedule": {"cron": "0 * * * *"}})
    for parent, required in REQUIRED.items():
        job = merge(job, nested(parent, required) if field.startswith(f"{parent}.") else {})
    return merge(job, nested("task.http.completion", "poll") if ".poll." in field else {})


def change_of(field: str, value: Any = None) -> Any:
    """Return the merge patch that gives the base job this field."""
    parent, _, name = field.rpartition(".")
    fields = {name: value or VALUES[field], **dict.fromkeys(REPLACES.get(name, ()))}
    fields |= {"everySec": 60} if name == "anchor" else {}
    return nested(parent, fields) if parent else fields
