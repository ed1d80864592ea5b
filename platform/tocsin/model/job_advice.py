"""Warnings about fields of a valid job that have no effect, or not the one that their names suggest. Pure.

These are not refusals, because stored jobs and existing files contain such fields.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import chain, islice
from typing import Any

from tocsin.errors import Problem
from tocsin.model.job import CatchUpPolicy, Concurrency, RetryPolicy
from tocsin.model.notice import EVENTS
from tocsin.model.secret_reference import references, texts_with_braces
from tocsin.model.tasks.task import HttpTask
from tocsin.model.tasks.task_kinds import TASK_KINDS, kinds_that
from tocsin.model.tasks.time_variables import ANY_NAME, FIELDS, VARIABLE
from tocsin.model.template import NAMES, variables
from tocsin.model.workflow_limits import DEFAULTS, has_attempts, unused_values

CODES = ("no_effect", "not_replaced", "drops_runs")
Job = Mapping[str, Any]
_MAX_WARNINGS = 20
_DEFAULTS = {
    name: model().model_dump(mode="json")
    for name, model in (
        ("retryPolicy", RetryPolicy),
        ("concurrency", Concurrency),
        ("catchUp", CatchUpPolicy),
    )
}
# Kinds of tasks that can fail with a condition of `retryOn`.
_CONDITIONS = {
    r"[1-5]..|http_status": ("http", "notice"),
    r"exit \d+|exit_code": kinds_that(lambda kind: kind.is_process),
    r"image_missing|image_pull": kinds_that(lambda kind: kind.has_image),
}
# Fields whose template variables are validated.
_VALIDATED = {
    "http": ("url", "headers", "body", "json", "poll"),
    "notice": ("json",),
}
_LOWER_NAMES = {name.lower() for name in NAMES}


def job_warnings(job: Job) -> list[Problem]:
    """Return the warnings about a canonical job document."""
    ((kind, task),) = job["task"].items()
    warnings = chain(
        _concurrency(job, kind), _catch_up(job), _retries(job, kind, task), _events(job, kind), _zone(job, task),
        _TASK_CHECKS[kind](job, task) if kind in _TASK_CHECKS else (), _variables(job, kind, task),
    )  # fmt: skip
    return list(islice(warnings, _MAX_WARNINGS))


def _no_effect(path: str, condition: str, fix: str) -> Problem:
    name = path.removeprefix("task/").replace("/", ".").removesuffix("Sec")
    return Problem(pointer=f"#/{path}", code="no_effect", detail=f"{name} has no effect {condition}", fix=fix)


def _changed(job: Job, name: str) -> list[str]:
    """Return the fields of a policy that do not have their default values."""
    return [field for field, default in _DEFAULTS[name].items() if job[name].get(field, default) != default]


def _concurrency(job: Job, kind: str) -> Iterator[Problem]:
    changed, overlap = _changed(job, "concurrency"), job["concurrency"]["overlap"]
    if "max" in changed and overlap == "allow":
        yield _no_effect("concurrency/max", "with overlap: allow", "set overlap: queue, or remove max")
    if "queueLimit" in changed and ("key" in changed or "perMinute" in changed):
        yield _no_effect("concurrency/queueLimit", "with key or perMinute: all runs wait", "remove it")
    elif "queueLimit" in changed and overlap != "queue":
        yield _no_effect(
            "concurrency/queueLimit", f"with overlap: {overlap}", "set overlap: queue, or remove it"
        )
    if kind == "notice" and overlap not in ("allow", "queue"):
        detail = f"overlap: {overlap} drops messages while another one is being delivered"
    elif job["catchUp"]["mode"] == "all" and overlap in ("queue_one", "cancel_running"):
        detail = f"overlap: {overlap} drops missed times despite catchUp: all"
    else:
        return
    yield Problem(pointer="#/concurrency/overlap", code="drops_runs", detail=detail, fix="set overlap: queue")


def _catch_up(job: Job) -> Iterator[Problem]:
    changed = _changed(job, "catchUp")
    if changed and job["schedule"] is None:
        yield _no_effect("catchUp", "without a schedule", "add a schedule, or remove it")
    elif "windowSec" in changed and job["catchUp"]["mode"] == "all":
        yield _no_effect(
            "catchUp/windowSec", "with mode: all, which also runs older times", "set mode: latest or none"
        )


def _retries(job: Job, kind: str, task: Job) -> Iterator[Problem]:
    policy = job["retryPolicy"]
    options = [name for name in _changed(job, "retryPolicy") if name not in ("maxAttempts", "totalSec")]
    if options and (policy["maxAttempts"] == 1 or (kind == "workflow" and not has_attempts(task))):
        fix = "set maxAttempts to 2 or more" + (" in the job itself" if kind == "workflow" else "")
        yield _no_effect(f"retryPolicy/{options[0]}", "with a single attempt", fix)
    for name in ("retryOn", "noRetryOn"):
        for condition in policy[name]:
            if any(
                re.fullmatch(form, str(condition)) and kind not in kinds
                for form, kinds in _CONDITIONS.items()
            ):
                yield _no_effect(
                    f"retryPolicy/{name}", f"for `{condition}` in a task of the kind {kind}", "remove it"
                )


def _events(job: Job, kind: str) -> Iterator[Problem]:
    events = set((job.get("notify") or {}).get("on", EVENTS))
    if events <= {"recovery"}:
        yield _no_effect("notify", "without an event that begins a problem", "add failure to `on`")
    elif "breach" in events and not events >= set(EVENTS) and not job.get("serviceLevel"):
        yield _no_effect("notify/on", "for `breach` without a service level", "add serviceLevel")
    if "output" in events and not TASK_KINDS[kind].prints_output:
        yield _no_effect("notify/on", f"for `output` of a task of the kind {kind}", "remove `output`")


def _zone(job: Job, task: Job) -> Iterator[Problem]:
    names = (variable.name for text in texts_with_braces(task) for variable in variables(text))
    if job["schedule"] is None and "nominalLocalTime" in names:
        detail = "{{ nominalLocalTime }} is in UTC, because only a schedule has a time zone"
        yield Problem(
            pointer="#/task", code="no_effect", detail=detail, fix="add a schedule, or use {{ nominalTime }}"
        )


def _http(_job: Job, task: Job) -> Iterator[Problem]:
    if task["maxRedirects"] != HttpTask.model_fields["max_redirects"].default and not task["followRedirects"]:
        yield _no_effect("task/http/maxRedirects", "without followRedirects", "add followRedirects: true")
    oauth = (task["auth"] or {}).get("oauth2") or {}
    fields = {name: oauth.get(name) for name in ("tokenUrl", "scope", "audience")}
    yield from _secrets(fields, "#/task/http/auth/oauth2", "write the value itself")


def _celery(job: Job, task: Job) -> Iterator[Problem]:
    if _is_of_beat(job):  # it has the options of its entry, with Celery's meaning
        return
    if bool(task["exchange"]) != bool(task["routingKey"]):
        name, other = ("exchange", "routingKey") if task["exchange"] else ("routingKey", "exchange")
        yield _no_effect(f"task/celery/{name}", "alone if the queue has a direct exchange", f"add {other}")
    route = {name: task[name] for name in ("name", "queue", "exchange", "routingKey")}
    yield from _secrets(route, "#/task/celery", "write the value itself")
    if task["completion"] == "broker":
        condition = "on the Celery task, because the run ends when its message is sent"
        if job["concurrency"]["overlap"] != "allow":
            yield _no_effect("concurrency", condition, "set completion: callback in the task")
        if job["timeoutSec"] != DEFAULTS["timeout"]:
            yield _no_effect("timeoutSec", condition, "set timeLimit or completion: callback in the task")


def _docker(_job: Job, task: Job) -> Iterator[Problem]:
    if task["registryAuth"] and task["pull"] == "never":
        yield _no_effect("task/docker/registryAuth", "with pull: never", "remove one of them")


def _notice(_job: Job, task: Job) -> Iterator[Problem]:
    if task["quiet"] and task["quiet"]["from"] == task["quiet"]["to"]:
        yield _no_effect("task/notice/quiet", "if it ends when it begins", "write two different times")


def _workflow(job: Job, task: Job) -> Iterator[Problem]:
    for limit in unused_values(job):
        path = "timeoutSec" if limit == "timeout" else "retryPolicy/maxAttempts"
        yield _no_effect(
            path, "on the workflow as a whole", f"add {limit} to task.workflow.limits, or remove it"
        )
    yield from _secrets(task, "#/task/workflow", "let an activity read the secret where it runs")


_TASK_CHECKS = {"http": _http, "celery": _celery, "docker": _docker, "notice": _notice, "workflow": _workflow}


def _is_of_beat(job: Job) -> bool:
    return bool(job["labels"].get("source") == "beat")


def _not_replaced(pointer: str, text: str, fix: str) -> Problem:
    return Problem(pointer=pointer, code="not_replaced", detail=f"{text[:80]} is not replaced here", fix=fix)


def _secrets(fields: Job, pointer: str, fix: str) -> Iterator[Problem]:
    for name, place in references(fields, pointer):
        yield _not_replaced(place, f"${{secret:{name}}}", fix)


def _variables(job: Job, kind: str, task: Job) -> Iterator[Problem]:
    """Yield a warning for each text that looks like a variable of tocsin, and would not be replaced."""
    fields = () if _is_of_beat(job) else FIELDS.get(kind, ())
    repeats = job["schedule"] is not None and not job["schedule"].get("at")
    if kind == "http" and task["auth"]:  # the name of a user or client may have variables
        task = {**task, "auth": {**(task["auth"]["oauth2"] or {}), "clientId": None}}
    for field, value in task.items():
        for text in () if field in _VALIDATED.get(kind, ()) else texts_with_braces(value):
            for name, start, end in variables(text):
                is_name = name.lower().replace("_", "") in _LOWER_NAMES or name.startswith("upstream.")
                if not (is_name or ANY_NAME.search(name)):
                    continue
                if field not in fields:
                    fix = f"move it to {' or '.join(fields)}" if fields else "write the value itself"
                elif not is_name:
                    fix = "variables have no expressions or filters: use {{ previousDate }}, or compute in the task"
                elif not VARIABLE.fullmatch(text, start, end):
                    fix = "use a variable of the scheduled time, such as {{ nominalDate }}; others are only for http"
                elif name.startswith("previous") and not repeats:
                    fix = "add a schedule that repeats, or each run fails"
                else:
                    continue
                yield _not_replaced(f"#/task/{kind}/{field}", text[start:end], fix)
