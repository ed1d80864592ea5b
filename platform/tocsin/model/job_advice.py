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
from tocsin.model.secret_reference import texts_with_braces
from tocsin.model.tasks.celery_task import is_of_beat
from tocsin.model.tasks.task import MODELS
from tocsin.model.tasks.task_advice import no_effect, not_replaced
from tocsin.model.tasks.task_kinds import TASK_KINDS, kinds_that
from tocsin.model.tasks.time_variables import ANY_NAME, FIELDS, VARIABLE
from tocsin.model.template import NAMES, variables
from tocsin.model.workflow_limits import has_attempts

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
    r"[1-5]..|http_status": kinds_that(lambda kind: kind.has_http_status),
    r"exit \d+|exit_code": kinds_that(lambda kind: kind.is_process),
    r"image_missing|image_pull": kinds_that(lambda kind: kind.has_image),
}
_LOWER_NAMES = {name.lower() for name in NAMES}


def job_warnings(job: Job) -> list[Problem]:
    """Return the warnings about a canonical job document."""
    ((kind, task),) = job["task"].items()
    warnings = chain(
        _concurrency(job, kind),
        _catch_up(job),
        _retries(job, kind, task),
        _events(job, kind),
        _zone(job, task),
        MODELS[kind].warnings(job, task),
        _variables(job, kind, task),
    )
    return list(islice(warnings, _MAX_WARNINGS))


def _changed(job: Job, name: str) -> list[str]:
    """Return the fields of a policy that do not have their default values."""
    return [field for field, default in _DEFAULTS[name].items() if job[name].get(field, default) != default]


def _concurrency(job: Job, kind: str) -> Iterator[Problem]:
    changed = _changed(job, "concurrency")
    overlap = job["concurrency"]["overlap"]
    if "max" in changed and overlap == "allow":
        yield no_effect("concurrency/max", "with overlap: allow", "set overlap: queue, or remove max")
    if "queueLimit" in changed and ("key" in changed or "perMinute" in changed):
        yield no_effect("concurrency/queueLimit", "with key or perMinute: all runs wait", "remove it")
    elif "queueLimit" in changed and overlap != "queue":
        yield no_effect(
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
        yield no_effect("catchUp", "without a schedule", "add a schedule, or remove it")
    elif "windowSec" in changed and job["catchUp"]["mode"] == "all":
        yield no_effect(
            "catchUp/windowSec", "with mode: all, which also runs older times", "set mode: latest or none"
        )


def _retries(job: Job, kind: str, task: Job) -> Iterator[Problem]:
    policy = job["retryPolicy"]
    options = [name for name in _changed(job, "retryPolicy") if name not in ("maxAttempts", "totalSec")]
    if options and (policy["maxAttempts"] == 1 or (kind == "workflow" and not has_attempts(task))):
        fix = "set maxAttempts to 2 or more" + (" in the job itself" if kind == "workflow" else "")
        yield no_effect(f"retryPolicy/{options[0]}", "with a single attempt", fix)
    for name in ("retryOn", "noRetryOn"):
        for condition in policy[name]:
            if any(
                re.fullmatch(form, str(condition)) and kind not in kinds
                for form, kinds in _CONDITIONS.items()
            ):
                yield no_effect(
                    f"retryPolicy/{name}", f"for `{condition}` in a task of the kind {kind}", "remove it"
                )


def _events(job: Job, kind: str) -> Iterator[Problem]:
    events = set((job.get("notify") or {}).get("on", EVENTS))
    if events <= {"recovery"}:
        yield no_effect("notify", "without an event that begins a problem", "add failure to `on`")
    elif "breach" in events and not events >= set(EVENTS) and not job.get("serviceLevel"):
        yield no_effect("notify/on", "for `breach` without a service level", "add serviceLevel")
    if "output" in events and not TASK_KINDS[kind].prints_output:
        yield no_effect("notify/on", f"for `output` of a task of the kind {kind}", "remove `output`")


def _zone(job: Job, task: Job) -> Iterator[Problem]:
    names = (variable.name for text in texts_with_braces(task) for variable in variables(text))
    if job["schedule"] is None and "nominalLocalTime" in names:
        detail = "{{ nominalLocalTime }} is in UTC, because only a schedule has a time zone"
        yield Problem(
            pointer="#/task", code="no_effect", detail=detail, fix="add a schedule, or use {{ nominalTime }}"
        )


def _variables(job: Job, kind: str, task: Job) -> Iterator[Problem]:
    """Yield a warning for each text that looks like a variable of tocsin, and would not be replaced."""
    fields = () if is_of_beat(job) else FIELDS.get(kind, ())
    repeats = job["schedule"] is not None and not job["schedule"].get("at")
    for field, value in MODELS[kind].unchecked_fields(task).items():
        for text in texts_with_braces(value):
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
                yield not_replaced(f"#/task/{kind}/{field}", text[start:end], fix)
