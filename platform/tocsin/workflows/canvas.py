"""Celery's canvas as a durable workflow: `chain`, `group` and `chord` that survive their workers and brokers.

    from celery import chain, chord
    from tocsin import durable

    durable(chord([count.s(n) for n in range(100)], total.s())).start("report-7")

Each task is sent by name to the team's own Celery workers, whose app reports its end (`tocsin_track.track(app)`).
Results are stored in the workflow's history: a chord is counted there, not in a result backend, and a chain continues
where it was. Failed tasks are retried according to the activity's options.
"""

from __future__ import annotations

import warnings
from dataclasses import dataclass, field
from typing import Any, Unpack

from tocsin.workflows import celery_values, earlier_canvas
from tocsin.workflows.canvas_execution import NO_HEARTBEAT, OPTIONS, CanvasExecution
from tocsin.workflows.canvas_plan import Call, Node, Signature, checked_plan, plan, walk
from tocsin.workflows.decorators import workflow
from tocsin.workflows.options import (
    NOT_GIVEN,
    Duration,
    JobFileActivityOptions,
    Retries,
    changed,
    given,
    to_document,
)

NAME = "tocsin.celery_canvas"  # workers before 0.4.0 do not have it, so they pass these runs on


@workflow(name=NAME)
async def canvas(
    signature: dict[str, Any], options: dict[str, Any] | None = None, needs_app: bool = False
) -> Any:
    """Run a signature and return the result of its last task."""
    execution = CanvasExecution(changed(OPTIONS, options or {}, NAME), needs_app=needs_app)
    return celery_values.to_result(await execution.run(plan(signature)))


@workflow(name="tocsin.canvas")
async def canvas_of_earlier_release(signature: dict[str, Any], options: dict[str, Any] | None = None) -> Any:
    """Run a canvas from a client or a stored job before 0.4.0."""
    if workflow.patched("rules of Celery"):
        return await canvas(signature, options)
    limits = changed(OPTIONS, options or {}, NAME).model_dump(mode="json", exclude_unset=True)
    return await earlier_canvas.run(signature, (), limits)


def _needs_app(app: Any, root: Node) -> bool:
    """Return whether the app routes a task without the option `queue` to another queue than Celery's default."""
    calls = [node for node in walk(root) if isinstance(node, Call)]
    names = {call.options.get("route_name", call.name) for call in calls if "queue" not in call.options}
    try:
        queues = {
            getattr(app.tasks.get(name), "queue", None) or app.amqp.router.route({}, name)["queue"].name
            for name in names
        }
    except Exception:  # a router of the team that reads the arguments
        return True
    return bool(queues - {"celery"})


@dataclass(frozen=True, slots=True)
class Durable:
    """Canvas that can be started directly or as a job's task (`task`)."""

    signature: dict[str, Any]
    options: dict[str, Any] = field(default_factory=dict)
    needs_app: bool = False

    @property
    def task(self) -> dict[str, Any]:
        """Task for a job: `{"name": …, "schedule": …, "task": durable(…).task}`."""
        return {"workflow": {"name": NAME, "args": [self.signature, self.options, self.needs_app]}}

    def start(self, workflow_id: str | None = None, *, server: str | None = None) -> str:
        """Start the canvas through the API, configured as `tocsin.Client`; return the run's ID. Raises its errors."""
        from tocsin.client import Client

        with Client(server) as client:
            return client.start_workflow(
                NAME, self.signature, self.options, self.needs_app, id=workflow_id
            ).run_id


def durable(
    signature: Signature,
    *,
    timeout: Duration = NOT_GIVEN,
    max_attempts: int | None = NOT_GIVEN,
    schedule_to_start: Duration | None = NOT_GIVEN,
    schedule_to_close: Duration | None = NOT_GIVEN,
    retry_policy: Retries = NOT_GIVEN,
    **job_file_options: Unpack[JobFileActivityOptions],
) -> Durable:
    """Return a Celery signature as a durable workflow. The options are those of an activity and hold for each task.

    Raises OptionError, ValueError for parts of a canvas that are not supported, TypeError for arguments that Celery's
    JSON serializer cannot write.
    """
    document = celery_values.encode_signature(signature)
    root, app = checked_plan(document), getattr(signature, "app", None)
    options = given(
        timeout=timeout,
        max_attempts=max_attempts,
        schedule_to_start=schedule_to_start,
        schedule_to_close=schedule_to_close,
        retry_policy=retry_policy,
        **job_file_options,
    )
    if changed(OPTIONS, options, "durable").heartbeat_sec is not None:
        warnings.warn(NO_HEARTBEAT, stacklevel=2)
    return Durable(document, to_document(options), app is not None and _needs_app(app, root))
