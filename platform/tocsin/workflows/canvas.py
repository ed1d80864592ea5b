"""Celery's canvas as a durable workflow: `chain`, `group` and `chord` that survive their workers and brokers.

    from celery import chain, chord
    from tocsin import durable

    durable(chord([count.s(n) for n in range(100)], total.s())).start("report-7")

Celery builds each message as usual, and the workflow stores it and has it sent (`canvas_execution`). The tasks run on
the team's own Celery workers, whose app has the hook `tocsin_track.track(app)`. Failed tasks are retried according to
the options of an activity.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Unpack
from uuid import uuid4

from tocsin.workflows import earlier_canvas
from tocsin.workflows.celery_canvas import celery_values, planned_canvas
from tocsin.workflows.celery_canvas.canvas_execution import NO_HEARTBEAT, OPTIONS, CanvasExecution
from tocsin.workflows.celery_canvas.celery_signatures import map_payloads, start_of, stored
from tocsin.workflows.decorators import workflow
from tocsin.workflows.errors import ActivityError
from tocsin.workflows.options import (
    NOT_GIVEN,
    Duration,
    JobFileActivityOptions,
    Retries,
    changed,
    given,
    to_document,
)

NAME = "tocsin.durable"
Signature = Mapping[str, Any]


@workflow(name=NAME)
async def canvas(start: dict[str, Any], options: dict[str, Any] | None = None) -> Any:
    """Run a canvas and return the result of its last task."""
    try:
        result = await CanvasExecution(changed(OPTIONS, options or {}, NAME)).run(start)
    except ActivityError as error:  # its details would appear as the workflow's result
        raise ActivityError(error.activity, error.reason, error.error, type=error.type) from error
    return celery_values.to_result(map_payloads(result, celery_values.of_payload))


@workflow(name="tocsin.celery_canvas")
async def canvas_of_release_0_4(
    signature: dict[str, Any], options: dict[str, Any] | None = None, needs_app: bool = False
) -> Any:
    """Run a canvas from a client or a stored job of 0.4.0."""
    return await planned_canvas.run(signature, changed(OPTIONS, options or {}, NAME), needs_app=needs_app)


@workflow(name="tocsin.canvas")
async def canvas_of_earlier_release(signature: dict[str, Any], options: dict[str, Any] | None = None) -> Any:
    """Run a canvas from a client or a stored job before 0.4.0."""
    if workflow.patched("rules of Celery"):
        return await canvas_of_release_0_4(signature, options)
    limits = changed(OPTIONS, options or {}, NAME).model_dump(mode="json", exclude_unset=True)
    return await earlier_canvas.run(signature, (), limits)


@dataclass(frozen=True, slots=True)
class Durable:
    """Canvas that can be started directly or as a job's task (`task`)."""

    signature: Signature
    options: dict[str, Any] = field(default_factory=dict)

    @property
    def task(self) -> dict[str, Any]:
        """Task for a job: `{"name": …, "schedule": …, "task": durable(…).task}`.

        Raises TypeError for an argument that JSON does not keep as the serializer of its task does.
        """
        return {"workflow": {"name": NAME, "args": [stored(self.signature), self.options]}}

    def start(self, workflow_id: str | None = None, *, server: str | None = None) -> str:
        """Start the canvas through the API, configured as `tocsin.Client`; return the run's ID.

        Raises the errors of the client and of `apply_async`. With `task_always_eager`, and outside of a test
        environment, Celery executes the canvas here, and the returned ID belongs to no run.
        """
        from tocsin.client import Client, substitute

        signature: Any = self.signature
        if substitute.current is None and hasattr(signature, "app") and signature.app.conf.task_always_eager:
            signature.apply_async()
            return str(uuid4())
        with Client(server) as client:
            return client.start_workflow(NAME, start_of(signature), self.options, id=workflow_id).run_id


def durable(
    signature: Signature,
    *,
    timeout: Duration = NOT_GIVEN,
    max_attempts: int | None = NOT_GIVEN,
    schedule_to_start: Duration | None = NOT_GIVEN,
    schedule_to_close: Duration | None = NOT_GIVEN,
    retry_policy: Retries = NOT_GIVEN,
    non_retryable: Any = NOT_GIVEN,
    **job_file_options: Unpack[JobFileActivityOptions],
) -> Durable:
    """Return a Celery signature as a durable workflow. The options are those of an activity and hold for each task.

    Raises OptionError, and TypeError for anything but a signature.
    """
    celery_values.check_signature(signature)
    options = given(
        timeout=timeout,
        max_attempts=max_attempts,
        schedule_to_start=schedule_to_start,
        schedule_to_close=schedule_to_close,
        retry_policy=retry_policy,
        **job_file_options,
    )
    limits = changed(OPTIONS, options | given(non_retryable=non_retryable), "durable")
    if limits.heartbeat_sec is not None:
        warnings.warn(NO_HEARTBEAT, stacklevel=2)
    names = {"nonRetryable": list(limits.non_retryable)} if limits.non_retryable else {}
    return Durable(signature, to_document(options) | names)
