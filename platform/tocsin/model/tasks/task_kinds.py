"""Table of the kinds of tasks. Queues, slots, statements, advice and the scaler of the Helm chart derive from it.

The table imports no model, because building the models would slow down the command line. See also `TaskModel`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

WORKFLOW = "workflow"
ACTIVITY = "activity"
COMMAND = "command"
FUNCTION = "function"
KUBERNETES = "kubernetes"
# Time for which an attempt waits for its pod to be deleted, or after its timeout for the API server.
OVERTIME_SECONDS = 600
MAX_TARGET_CHARS = 200
APP_PREFIX = "celery:"  # see `queues.app_release`


def _describe_name(task: Mapping[str, Any]) -> str:
    return str(task.get("name", ""))


def _describe_call(task: Mapping[str, Any]) -> str:
    return f"{task.get('method', 'POST')} {task['url']}"


def _describe_container(task: Mapping[str, Any]) -> str:
    return shlex.join([task["image"], *(task.get("command") or ()), *(task.get("args") or ())])


def _describe_command(task: Mapping[str, Any]) -> str:
    return str(task.get("script") or shlex.join(task.get("run") or ()))


def _describe_pod(task: Mapping[str, Any]) -> str:
    if task.get("cronJob"):
        return f"CronJob {task['namespace']}/{task['cronJob']}"
    images = [str(container.get("image", "")) for container in task["template"]["spec"]["containers"]]
    return f"{', '.join(images)} in {task['namespace']}"


def _describe_channel(task: Mapping[str, Any]) -> str:
    # The address of a webhook is a credential.
    return ", ".join(task.get("email") or ()) or ("Slack" if task.get("slack") else "webhook")


class TaskKind(NamedTuple):
    """Kind of task, and what a worker needs for it.

    A kind that not every worker can execute has queues and slots of its own: containers run for hours and must not
    take slots from HTTP calls. Settings are named by their fields.
    """

    name: str
    enabled_by: str = ""  # setting that a worker needs; empty: every worker executes the kind
    variable: str = ""  # its name in the environment
    slots: str = "worker_slots"  # setting for the number of concurrent attempts
    in_jobs: bool = True  # False: only workflows create such runs
    scales_pods: bool = True  # False: pods cannot execute it, so its backlog adds none
    time_fields: tuple[str, ...] = ()  # in which `time_variables` are replaced
    is_process: bool = False  # it has an exit code and a log
    has_image: bool = False
    prints_output: bool = False  # the event `output` applies, as in the trigger `record_output`
    stop_grace: int = (
        0  # seconds after the timeout in which its work is stopped, unless the task has `stopGrace`
    )
    is_adopted: bool = (
        False  # another worker finds its work by name, and needs the task only after a change of kind
    )
    survives_worker: bool = False  # the death of its worker costs no attempt
    reads_job: bool = False  # its runner gets `Claimed.job`
    has_http_status: bool = False  # it can fail with one
    # JSON that the task passes on, and that is stored exactly: `args` and `kwargs`, or one field.
    has_arguments: bool = False
    body_field: str = ""
    describe: Callable[[Mapping[str, Any]], str] = _describe_name  # one line for lists and pages
    # Failures are grouped by the first of these fields that is set; without any, by the job's name.
    target_fields: tuple[str, ...] = ("name",)
    target_pattern: str = ""  # regular expression whose group is the part of that field that counts
    # Admission limits the slots of each such target, unless all tasks of the kind wait for this one.
    shared_target: str = ""
    is_urgent: bool = False  # some slots are reserved for it


TASK_KINDS = {
    kind.name: kind
    for kind in (
        TaskKind(
            "http",
            has_http_status=True,
            body_field="json",
            describe=_describe_call,
            target_fields=("url",),
            target_pattern="^[a-z]+://([^/?#]+)",
        ),
        TaskKind(
            "docker",
            enabled_by="docker_url",
            variable="TOCSIN_DOCKER_URL",
            slots="docker_slots",
            scales_pods=False,
            time_fields=("command", "args", "env"),
            is_process=True,
            has_image=True,
            prints_output=True,
            stop_grace=10,
            is_adopted=True,
            describe=_describe_container,
            target_fields=("image",),
        ),
        TaskKind(
            "celery",
            time_fields=("args", "kwargs", "headers"),
            reads_job=True,
            has_arguments=True,
            shared_target="the Celery broker",
        ),
        TaskKind(
            WORKFLOW,
            enabled_by="workflow_modules",
            variable="TOCSIN_WORKFLOWS",
            slots="workflow_slots",
            time_fields=("args", "kwargs", "context"),
            survives_worker=True,
            has_arguments=True,
        ),
        TaskKind(
            ACTIVITY,
            enabled_by="workflow_modules",
            variable="TOCSIN_WORKFLOWS",
            slots="workflow_slots",
            in_jobs=False,
        ),
        TaskKind("notice", has_http_status=True, describe=_describe_channel, is_urgent=True),
        TaskKind(
            COMMAND,
            enabled_by="commands",
            slots="command_slots",
            scales_pods=False,
            time_fields=("run", "env", "stdin"),  # not `script`, because a shell parses it
            is_process=True,
            prints_output=True,
            stop_grace=10,
            describe=_describe_command,
            target_fields=(),
        ),
        TaskKind(
            FUNCTION,
            enabled_by="function_modules",
            variable="TOCSIN_FUNCTIONS",
            slots="function_slots",
            time_fields=("args", "kwargs"),
            is_process=True,
            stop_grace=10,
            has_arguments=True,
        ),
        TaskKind(
            KUBERNETES,
            enabled_by="kubernetes_url",
            variable="TOCSIN_KUBERNETES_URL",
            slots="kubernetes_slots",
            time_fields=("template",),
            is_process=True,
            has_image=True,
            prints_output=True,
            stop_grace=OVERTIME_SECONDS + 60,
            is_adopted=True,
            survives_worker=True,
            describe=_describe_pod,
            target_fields=("cronJob", "template.spec.containers.0.image"),
        ),
    )
}
JOB_KINDS = tuple(name for name, kind in TASK_KINDS.items() if kind.in_jobs)
OWN_QUEUES = tuple(name for name, kind in TASK_KINDS.items() if kind.enabled_by)


def kinds_that(test: Callable[[TaskKind], object]) -> tuple[str, ...]:
    """Return the names of the kinds that pass a test."""
    return tuple(sorted(name for name, kind in TASK_KINDS.items() if test(kind)))


def sql_list(test: Callable[[TaskKind], object]) -> str:
    """Return the same names for `IN (…)`."""
    return ", ".join(f"'{name}'" for name in kinds_that(test))


def describe_target(task: Mapping[str, Any]) -> str:
    """Return the URL, program or function in the `task` of a job document, whose kind may be of a newer release."""
    kind, fields = next(iter(task.items()))
    return TASK_KINDS.get(kind, TaskKind(kind)).describe(fields)


def admission_target(task: Mapping[str, Any], job_name: str) -> str:
    """Return the target whose slots a worker limits; `store/run_sql/targets.py` has the same in SQL."""
    name, fields = next(iter(task.items()), ("", None))
    kind = TASK_KINDS.get(name) or TaskKind(name)
    target = kind.shared_target
    for path in kind.target_fields:
        target = target or _text_at(fields, path)
    if kind.target_pattern:
        target = match[1] if (match := re.match(kind.target_pattern, target)) else ""
    return (target or job_name)[:MAX_TARGET_CHARS]


def _text_at(value: Any, path: str) -> str:
    try:
        for key in path.split("."):
            value = value[int(key) if isinstance(value, list) else key]
    except LookupError, TypeError, ValueError:
        return ""
    return value if isinstance(value, str) else ""


def slot_counts(settings: object) -> dict[str, int]:
    """Return a worker's slots for each kind with queues of its own; all other kinds share those of the empty kind."""
    # Such a worker is root, so it executes nothing else.
    if getattr(settings, TASK_KINDS[COMMAND].enabled_by):
        return {COMMAND: getattr(settings, TASK_KINDS[COMMAND].slots)}
    return {
        name if kind.enabled_by else "": getattr(settings, kind.slots)
        for name, kind in TASK_KINDS.items()
        if not kind.enabled_by or getattr(settings, kind.enabled_by)
    }


def worker_command(kind: str, tier: str, pool: str) -> str:
    """Return the command that starts a worker for these runs."""
    if kind == COMMAND:
        return f"tocsin worker --commands --tier {tier} --pool {pool}"
    setting = f"{TASK_KINDS[kind].variable}=… " if kind in OWN_QUEUES else ""
    pool, _, release = pool.partition("@")
    if release.startswith(APP_PREFIX):
        return f"TOCSIN_CELERY_APP=… tocsin worker --tier {tier} --pool {pool}"
    setting += f"TOCSIN_RELEASE={release} " if release else ""
    return f"{setting}tocsin worker --tier {tier} --pool {pool}"
