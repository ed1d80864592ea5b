"""Steps of the canvases that began before 0.4.0, whose histories must still be replayed."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from tocsin.model.tasks.celery_task import RESULT_HEADER, SENDING_OPTIONS
from tocsin.workflows.celery_canvas.canvas_plan import Signature
from tocsin.workflows.decorators import workflow


async def run(signature: Signature, previous: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """Run a part of the canvas.

    `previous` is the previous task's result, which is passed first unless the signature is immutable.
    """
    kind = signature.get("subtask_type")
    kwargs = signature.get("kwargs") or {}
    match kind:
        case "chain":
            value = previous
            for step in kwargs["tasks"]:
                value = (await run(step, value, options),)
            return value[0] if value else None
        case "group":
            return list(
                await asyncio.gather(*(run(member, previous, options) for member in _tasks(kwargs["tasks"])))
            )
        case "chord":
            header = _tasks(kwargs["header"])
            results = list(await asyncio.gather(*(run(member, previous, options) for member in header)))
            return await run(kwargs["body"], (results,), options)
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
