"""Table of the kinds of tasks. Queues, slots, statements, advice and the scaler of the Helm chart derive from it."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

WORKFLOW, ACTIVITY, COMMAND, FUNCTION = "workflow", "activity", "command", "function"
KUBERNETES = "kubernetes"
# Time for which an attempt waits for its pod to be deleted, or after its timeout for the API server.
OVERTIME_SECONDS = 600
APP_PREFIX = "celery:"  # see `queues.app_release`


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


TASK_KINDS = {
    kind.name: kind
    for kind in (
        TaskKind("http"),
        TaskKind(
            "docker", enabled_by="docker_url", variable="TOCSIN_DOCKER_URL", slots="docker_slots", scales_pods=False,
            time_fields=("command", "args", "env"), is_process=True, has_image=True, prints_output=True,
            stop_grace=10, is_adopted=True,
        ),
        TaskKind("celery", time_fields=("args", "kwargs", "headers"), reads_job=True),
        TaskKind(
            WORKFLOW, enabled_by="workflow_modules", variable="TOCSIN_WORKFLOWS", slots="workflow_slots",
            time_fields=("args", "kwargs", "context"), survives_worker=True,
        ),
        TaskKind(
            ACTIVITY, enabled_by="workflow_modules", variable="TOCSIN_WORKFLOWS", slots="workflow_slots",
            in_jobs=False,
        ),
        TaskKind("notice"),
        TaskKind(
            COMMAND, enabled_by="commands", slots="command_slots", scales_pods=False,
            time_fields=("run", "env", "stdin"),  # not `script`, because a shell parses it
            is_process=True, prints_output=True, stop_grace=10,
        ),
        TaskKind(
            FUNCTION, enabled_by="function_modules", variable="TOCSIN_FUNCTIONS", slots="function_slots",
            time_fields=("args", "kwargs"), is_process=True, stop_grace=10,
        ),
        TaskKind(
            KUBERNETES, enabled_by="kubernetes_url", variable="TOCSIN_KUBERNETES_URL", slots="kubernetes_slots",
            time_fields=("template",), is_process=True, has_image=True, prints_output=True,
            stop_grace=OVERTIME_SECONDS + 60, is_adopted=True, survives_worker=True,
        ),
    )
}  # fmt: skip
JOB_KINDS = tuple(name for name, kind in TASK_KINDS.items() if kind.in_jobs)
OWN_QUEUES = tuple(name for name, kind in TASK_KINDS.items() if kind.enabled_by)


def kinds_that(test: Callable[[TaskKind], object]) -> tuple[str, ...]:
    """Return the names of the kinds that pass a test."""
    return tuple(sorted(name for name, kind in TASK_KINDS.items() if test(kind)))


def sql_list(test: Callable[[TaskKind], object]) -> str:
    """Return the same names for `IN (…)`."""
    return ", ".join(f"'{name}'" for name in kinds_that(test))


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
