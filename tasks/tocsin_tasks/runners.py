"""Registry of the kinds of tasks that this worker executes, each with its runner and its slots.

A new kind needs a runner (`Runner` in `execution/execution.py`) and a line in `register`. Kinds with separate queues
(`tocsin.config.queues.own_kind`) also have separate slots, with a line in `slots_by_kind`: containers run for hours
and must not take slots from HTTP calls.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from celery import Celery

from tocsin.config.queues import ACTIVITY, WORKFLOW
from tocsin.config.settings import Settings
from tocsin_tasks.celery_tasks.runner import CeleryRunner
from tocsin_tasks.execution.execution import Runner
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.notices.runner import NoticeRunner

if TYPE_CHECKING:
    from tocsin_tasks.containers.engine import Engine
    from tocsin_tasks.execution.slots import SlotGroup


def slots_by_kind(settings: Settings, engine: Engine | None) -> dict[str, int]:
    """Return the number of slots for each kind with separate ones; all other kinds share those of the empty kind."""
    slots = {"": settings.worker_slots}
    if engine is not None:
        slots["docker"] = settings.docker_slots
    if settings.workflow_modules:
        slots |= dict.fromkeys((WORKFLOW, ACTIVITY), settings.workflow_slots)
    return slots


def register(
    settings: Settings,
    groups: Mapping[str, SlotGroup],
    engine: Engine | None = None,
    celery_app: Celery | None = None,
) -> dict[str, Runner]:
    """Return the runner for each kind of task. `groups` are those of `slots_by_kind`; `celery_app`: see CeleryRunner.

    Modules that only some workers need are imported here.
    """
    http = HttpRunner(settings)
    runners: dict[str, Runner] = {"http": http, "celery": CeleryRunner(settings, celery_app)}
    runners["notice"] = NoticeRunner(settings, http)
    if engine is not None:
        from tocsin_tasks.containers.runner import DockerRunner

        runners["docker"] = DockerRunner(settings, engine, groups["docker"].attempts)
    if settings.workflow_modules:
        from tocsin_tasks.workflows.activities import ActivityRunner
        from tocsin_tasks.workflows.runner import WorkflowRunner

        workflows = WorkflowRunner(settings, groups[ACTIVITY])
        runners[WORKFLOW] = workflows
        runners[ACTIVITY] = ActivityRunner(settings, workflows.journals, workflows.values)
    return runners
