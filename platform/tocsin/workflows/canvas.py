"""Celery's canvas as a durable workflow: `chain`, `group` and `chord` that survive their workers and brokers.

    from celery import chain, chord
    from tocsin import durable

    durable(chord([count.s(n) for n in range(100)], total.s())).start("report-7")

Each task is sent by name to the team's own Celery workers, whose app reports its end (`tocsin_tasks.track(app)`).
Results are stored in the workflow's history: a chord is counted there, not in a result backend, and a chain continues
where it was. Failed tasks are retried according to the activity's options.

Weakness: `link` and `link_error` of a signature are refused; write a workflow function if you need them.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Unpack

from tocsin.model.celery_task import SENDING_OPTIONS
from tocsin.workflows.decorators import workflow
from tocsin.workflows.options import (
    NOT_GIVEN,
    ActivityOptions,
    Duration,
    JobFileActivityOptions,
    Retries,
    changed,
    given,
    to_document,
)

Signature = Mapping[str, Any]
NAME = "tocsin.canvas"
RESULT_HEADER = "tocsin-result"  # asks the team's worker to report the task's result
OPTIONS = changed(ActivityOptions(), {"timeout": "1h", "max_attempts": 3}, NAME)


@workflow(name=NAME)
async def canvas(signature: dict[str, Any], options: dict[str, Any] | None = None) -> Any:
    """Run a signature and return the result of its last task."""
    limits = changed(OPTIONS, options or {}, NAME).model_dump(mode="json", exclude_unset=True)
    return await _run(signature, (), limits)


async def _run(signature: Signature, previous: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """Run a part of the canvas.

    `previous` is the previous task's result, which is passed first unless the signature is immutable.
    """
    kind, kwargs = signature.get("subtask_type"), signature.get("kwargs") or {}
    match kind:
        case "chain":
            value = previous
            for step in kwargs["tasks"]:
                value = (await _run(step, value, options),)
            return value[0] if value else None
        case "group":
            return list(
                await asyncio.gather(*(_run(member, previous, options) for member in _tasks(kwargs["tasks"])))
            )
        case "chord":
            header = _tasks(kwargs["header"])
            results = list(await asyncio.gather(*(_run(member, previous, options) for member in header)))
            return await _run(kwargs["body"], (results,), options)
    first_args = () if signature.get("immutable") else previous
    task = {
        "name": signature["task"],
        "args": [*first_args, *(signature.get("args") or ())],
        "kwargs": dict(kwargs),
        "completion": "callback",
        **_options(signature.get("options") or {}),
    }
    return await workflow.task(celery=task, options=options)


def _tasks(header: Any) -> list[Signature]:
    """Return the tasks of a header, which is a list or a group."""
    return list(header["kwargs"]["tasks"]) if isinstance(header, Mapping) else list(header)


def _options(options: Signature) -> dict[str, Any]:
    """Return the options of a signature as those of a Celery job; the app decides how the message is encoded."""
    named = {name: options[key] for key, name in SENDING_OPTIONS.items() if options.get(key) is not None}
    expires = options.get("expires")
    if expires is not None:
        named["expiresAt" if isinstance(expires, str) else "expiresSec"] = expires
    return {**named, "headers": {**(options.get("headers") or {}), RESULT_HEADER: "1"}}


def check(signature: Signature) -> None:
    """Raise ValueError for options that a durable canvas does not support."""
    options = signature.get("options") or {}
    for name in ("link", "link_error", "countdown", "eta"):
        if options.get(name):
            raise ValueError(
                f"{signature.get('task')} has {name}, which a durable canvas does not support: remove it"
            )
    kwargs = signature.get("kwargs") or {}
    if signature.get("subtask_type"):
        for part in (
            kwargs.get("tasks"),
            kwargs.get("header"),
            [kwargs["body"]] if "body" in kwargs else None,
        ):
            for member in _tasks(part or ()):
                check(member)


@dataclass(frozen=True, slots=True)
class Durable:
    """Canvas that can be started directly or as a job's task (`task`)."""

    signature: dict[str, Any]
    options: dict[str, Any] = field(default_factory=dict)

    @property
    def task(self) -> dict[str, Any]:
        """Task for a job: `{"name": …, "schedule": …, "task": durable(…).task}`."""
        return {"workflow": {"name": NAME, "args": [self.signature, self.options]}}

    def start(self, workflow_id: str | None = None, *, server: str | None = None) -> str:
        """Start the canvas through the API, configured as `tocsin.Client`; return the run's ID. Raises its errors."""
        from tocsin.client import Client

        with Client(server) as client:
            return client.start_workflow(NAME, self.signature, self.options, id=workflow_id).run_id


def durable(
    signature: Signature,
    *,
    timeout: Duration = NOT_GIVEN,
    max_attempts: int = NOT_GIVEN,
    schedule_to_start: Duration | None = NOT_GIVEN,
    schedule_to_close: Duration | None = NOT_GIVEN,
    retry_policy: Retries = NOT_GIVEN,
    **job_file_options: Unpack[JobFileActivityOptions],
) -> Durable:
    """Return a Celery signature as a durable workflow. The options are those of an activity and hold for each task.

    Raises OptionError, ValueError for parts of a canvas that are not supported, TypeError for arguments that are not
    JSON.
    """
    document = json.loads(json.dumps(signature))
    check(document)
    options = given(
        timeout=timeout,
        max_attempts=max_attempts,
        schedule_to_start=schedule_to_start,
        schedule_to_close=schedule_to_close,
        retry_policy=retry_policy,
        **job_file_options,
    )
    changed(OPTIONS, options, "durable")
    return Durable(document, to_document(options))
