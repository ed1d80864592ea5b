"""Table of the kinds of tasks. Queues, slots, filters, findings and the scaler of the Helm chart derive from it."""

from __future__ import annotations

from typing import NamedTuple

WORKFLOW, ACTIVITY, COMMAND, FUNCTION = "workflow", "activity", "command", "function"
KUBERNETES = "kubernetes"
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


TASK_KINDS = {
    kind.name: kind
    for kind in (
        TaskKind("http"),
        TaskKind(
            "docker",
            enabled_by="docker_url",
            variable="TOCSIN_DOCKER_URL",
            slots="docker_slots",
            scales_pods=False,
        ),
        TaskKind("celery"),
        TaskKind(
            WORKFLOW, enabled_by="workflow_modules", variable="TOCSIN_WORKFLOWS", slots="workflow_slots"
        ),
        TaskKind(
            ACTIVITY,
            enabled_by="workflow_modules",
            variable="TOCSIN_WORKFLOWS",
            slots="workflow_slots",
            in_jobs=False,
        ),
        TaskKind("notice"),
        TaskKind(COMMAND, enabled_by="commands", slots="command_slots", scales_pods=False),
        TaskKind(
            FUNCTION, enabled_by="function_modules", variable="TOCSIN_FUNCTIONS", slots="function_slots"
        ),
        TaskKind(
            KUBERNETES,
            enabled_by="kubernetes_url",
            variable="TOCSIN_KUBERNETES_URL",
            slots="kubernetes_slots",
        ),
    )
}
JOB_KINDS = tuple(name for name, kind in TASK_KINDS.items() if kind.in_jobs)
OWN_QUEUES = tuple(name for name, kind in TASK_KINDS.items() if kind.enabled_by)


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
