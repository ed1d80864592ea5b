"""Runners of the kinds of tasks that this worker executes, and what they need before it consumes.

Modules that only some workers need are imported in the functions. `model/tasks/task_kinds` has queues and slots.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from tocsin.config.settings import Settings
from tocsin.library_versions import check_library_of
from tocsin.model.tasks.task_kinds import ACTIVITY, COMMAND, FUNCTION, KUBERNETES, WORKFLOW, slot_counts
from tocsin_tasks.celery_tasks.runner import BeatProcess, CeleryRunner
from tocsin_tasks.execution.admission import ActivityAdmission, Admission
from tocsin_tasks.execution.attempts import Attempts
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.http.handshake_queue import HandshakeQueue
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.notices.runner import NoticeRunner

if TYPE_CHECKING:
    from tocsin.workflows.host import Host
    from tocsin_tasks.containers.engine import Engine

CANVAS_MODULE = "tocsin.workflows.canvas"  # has the workflow that every worker for workflows executes


def prepare(settings: Settings) -> None:
    """Import the team's code and read credentials, so that a mistake stops the worker. Raises InvalidError."""
    kinds = slot_counts(settings)
    if WORKFLOW in kinds:
        from tocsin_tasks.workflows.startup import import_workflows

        import_workflows((CANVAS_MODULE, *settings.workflow_modules), settings.workflow_codec)
    if FUNCTION in kinds:
        from tocsin_tasks.processes.functions import import_functions

        import_functions(settings.function_modules)
    if KUBERNETES in kinds:
        from tocsin_tasks.kubernetes.access import read_access

        read_access(settings)


def open_engine(settings: Settings, worker_id: str) -> tuple[Engine | None, str]:
    """Connect to the container engine, if there is one. Return it, and the worker's ID with the engine's identity."""
    if "docker" not in slot_counts(settings):
        return None, worker_id
    check_library_of("TOCSIN_DOCKER_URL", "docker")
    from tocsin_tasks.containers.engine import Engine
    from tocsin_tasks.containers.janitor import owner_of

    engine = Engine(settings.docker_url)
    engine.open()
    return engine, owner_of(worker_id, engine.identity)


def slot_groups(
    worker: WorkerContext,
    engine: Engine | None,
    beat: BeatProcess | None,
    host: Host | None,
) -> dict[str, SlotGroup]:
    """Return the groups by kind with separate slots; all other kinds share the group of the empty kind.

    A job can be edited to another kind while its run is queued, so the groups of jobs get all runners.
    `beat`: see CeleryRunner. `host`: see ActivityRunner.
    """
    settings = worker.settings
    limits = dict.fromkeys(("http", "celery", "notice"), settings.slots_per_target)
    limits["http"] = settings.http_per_host or settings.slots_per_target
    per_target = {kind: limit for kind, limit in limits.items() if limit}
    slots = {
        kind: Attempts(
            Admission(count, worker.queues_of(kind))
            if kind
            else Admission(count, worker.queues_of(kind), has_urgent_kinds=True, max_per_target=per_target)
        )
        for kind, count in slot_counts(settings).items()
        if kind != ACTIVITY
    }
    if COMMAND in slots:
        from tocsin_tasks.processes.commands import CommandRunner

        return {COMMAND: SlotGroup(worker, COMMAND, slots[COMMAND], {COMMAND: CommandRunner(settings)})}
    admission = slots[""].admission
    handshakes = HandshakeQueue(partial(admission.set_congested, "http"), worker.has_peers.is_set)
    http = HttpRunner(settings, on_limit=admission.set_limit, handshakes=handshakes)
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

        runners[ACTIVITY] = activities = ActivityRunner(settings, worker.catalog, host)
        admission = ActivityAdmission(
            settings.activity_slots,
            settings.workflow_slots,
            worker.queues_of(ACTIVITY),
            activities.needs_thread,
        )
        groups[ACTIVITY] = SlotGroup(worker, ACTIVITY, Attempts(admission), {ACTIVITY: activities})
        runners[WORKFLOW] = WorkflowRunner(groups[ACTIVITY], activities.journals, activities.values)
    return {kind: SlotGroup(worker, kind, attempts, runners) for kind, attempts in slots.items()} | groups
