"""Runners of the kinds of tasks that this worker executes. `model/tasks/task_kinds` has their queues and slots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tocsin.model.tasks.task_kinds import ACTIVITY, COMMAND, FUNCTION, KUBERNETES, WORKFLOW, slot_counts
from tocsin_tasks.celery_tasks.runner import BeatProcess, CeleryRunner
from tocsin_tasks.execution.attempts import Attempts
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.notices.runner import NoticeRunner

if TYPE_CHECKING:
    from tocsin_tasks.containers.engine import Engine


def slot_groups(
    worker: WorkerContext, engine: Engine | None, beat: BeatProcess | None
) -> dict[str, SlotGroup]:
    """Return the groups by kind with separate slots; all other kinds share the group of the empty kind.

    A job can be edited to another kind while its run is queued, so the groups of jobs get all runners. Modules that
    only some workers need are imported here. `beat`: see CeleryRunner.
    """
    settings = worker.settings
    slots = {kind: Attempts(count) for kind, count in slot_counts(settings).items()}
    if COMMAND in slots:
        from tocsin_tasks.processes.commands import CommandRunner

        return {COMMAND: SlotGroup(worker, COMMAND, slots[COMMAND], {COMMAND: CommandRunner(settings)})}
    http = HttpRunner(settings)
    runners: dict[str, Runner] = {
        "http": http,
        "celery": CeleryRunner(settings, beat),
        "notice": NoticeRunner(settings, http),
    }
    groups = {}
    if engine is not None:
        from tocsin_tasks.containers.runner import DockerRunner

        runners["docker"] = DockerRunner(settings, engine, slots["docker"])
    if FUNCTION in slots:
        from tocsin_tasks.processes.functions import FunctionRunner

        runners[FUNCTION] = FunctionRunner(settings)
    if KUBERNETES in slots:
        from tocsin_tasks.kubernetes.runner import KubernetesRunner

        runners[KUBERNETES] = KubernetesRunner(settings)
    if WORKFLOW in slots:
        from tocsin_tasks.workflows.activities import ActivityRunner
        from tocsin_tasks.workflows.runner import WorkflowRunner

        runners[ACTIVITY] = activities = ActivityRunner(settings)
        groups[ACTIVITY] = SlotGroup(worker, ACTIVITY, slots.pop(ACTIVITY), {ACTIVITY: activities})
        runners[WORKFLOW] = WorkflowRunner(groups[ACTIVITY], activities.journals, activities.values)
    return {kind: SlotGroup(worker, kind, attempts, runners) for kind, attempts in slots.items()} | groups
