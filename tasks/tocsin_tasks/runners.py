"""Registry of the kinds of tasks that this worker executes, each with its runner and its slots.

A new kind needs a runner (`Runner` in `execution/runner.py`) and a line in `slot_groups`. Kinds with separate
queues (`tocsin.config.queues.own_kind`) also have separate slots: containers run for hours and must not take slots
from HTTP calls.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from tocsin.config.queues import ACTIVITY, WORKFLOW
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
    http = HttpRunner(settings)
    runners: dict[str, Runner] = {
        "http": http,
        "celery": CeleryRunner(settings, beat),
        "notice": NoticeRunner(settings, http),
    }
    slots = {"": Attempts(settings.worker_slots)}
    if engine is not None:
        from tocsin_tasks.containers.runner import DockerRunner

        slots["docker"] = Attempts(settings.docker_slots)
        runners["docker"] = DockerRunner(settings, engine, slots["docker"])
    activities = None
    if settings.workflow_modules:
        from tocsin_tasks.workflows.activities import ActivityRunner
        from tocsin_tasks.workflows.runner import WorkflowRunner

        runners[ACTIVITY] = activity_runner = ActivityRunner(settings)
        activities = SlotGroup(
            worker, ACTIVITY, Attempts(settings.workflow_slots), {ACTIVITY: activity_runner}
        )
        slots[WORKFLOW] = Attempts(settings.workflow_slots)
        runners[WORKFLOW] = WorkflowRunner(activities, activity_runner.journals, activity_runner.values)
    groups = {kind: SlotGroup(worker, kind, attempts, runners) for kind, attempts in slots.items()}
    return groups if activities is None else groups | {ACTIVITY: activities}
