"""Task that a workflow of release 0.4.0 has made from a Celery signature (`celery_canvas/canvas_plan`)."""

from __future__ import annotations

import json
from typing import Any

from celery import Celery

from tocsin.model.tasks.celery_task import ERRBACK_TASK, OPTIONS_HEADER, CeleryTask
from tocsin.store.attempts.records import Claimed
from tocsin.workflows.celery_canvas import celery_values


class SignatureTask(CeleryTask):
    """Task with typed arguments, to which the limits of a job do not apply, and any option of `apply_async`."""

    options: dict[str, Any]
    needs_app: bool

    @property
    def routed_name(self) -> str:
        """Name of the team's task whose route applies, also if this one is built in, such as `celery.map`."""
        return str(self.options.get("route_name", self.name))

    def sending_options(self, app: Celery) -> dict[str, Any]:
        """Return the options that the task of a job cannot have."""
        if self.name != ERRBACK_TASK or self.queue:
            return self.options
        return {**self.options, "queue": getattr(app.tasks.get(self.routed_name), "queue", None)}


def read_task(claimed: Claimed) -> CeleryTask:
    """Return the task of a run. Raises ValueError."""
    fields = dict(claimed.task["celery"])
    if claimed.lease.of is None or OPTIONS_HEADER not in fields.get("headers", ()):
        return CeleryTask.model_validate(fields)
    values = {name: celery_values.decode(fields.pop(name)) for name in ("args", "kwargs", "headers")}
    fields |= celery_values.decode(json.loads(values["headers"].pop(OPTIONS_HEADER)))
    return SignatureTask.model_validate(fields).model_copy(update=values)
