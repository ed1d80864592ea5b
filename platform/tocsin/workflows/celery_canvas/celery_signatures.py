"""Celery signatures as the start of a canvas: in the calling process, and in the code of a workflow."""

from __future__ import annotations

import hashlib
import json
import re
from collections import UserList
from collections.abc import Awaitable, Callable, Mapping, Set
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import is_dataclass
from functools import partial
from importlib import import_module
from typing import Any

from tocsin.model.tasks.celery_task import BROKER_KEY
from tocsin.workflows.celery_canvas import celery_values, planned_canvas
from tocsin.workflows.celery_canvas.canvas_execution import NO_HEARTBEAT, CanvasExecution
from tocsin.workflows.engine.execution import current
from tocsin.workflows.options import ActivityOptions
from tocsin.workflows.team_code.loading import uses_django

_MAX_SHOWN_CHARS = 1000  # of a signature in the history; a longer one is stored as its hash
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")


def signature_request(signature: Any, options: ActivityOptions) -> Callable[[], Awaitable[Any]]:
    """Return a function that executes a signature in a workflow, and returns its result. Raises ValueError."""
    if options.heartbeat_sec is not None:
        raise ValueError(NO_HEARTBEAT)
    execution = current("workflow.task")
    execution.may_decide()

    async def request() -> Any:
        if not execution.patched("tocsin: messages of Celery"):
            return await planned_canvas.run_signature(signature, options)
        identity = _identity(signature)
        # A copy, because `apply_async` writes task IDs into a chain, which a replay would not do.
        copy = signature.clone() if hasattr(signature, "clone") else signature
        start = execution.side_effect(partial(_outside_loop, partial(start_of, copy)), identity)
        result = await CanvasExecution(options).run(start)
        return map_payloads(result, partial(celery_values.unpack, app=getattr(signature, "app", None)))

    return request


def start_of(signature: Any) -> dict[str, Any]:
    """Return the first messages of a canvas. Only an app with the hook is known to have the workers' routes."""
    record = getattr(getattr(getattr(signature, "app", None), "_tocsin_tracker", None), "record", None)
    start: dict[str, Any] = record(signature) if record else stored(signature)
    return start


def stored(signature: Any) -> dict[str, Any]:
    """Return a canvas whose first messages a process of its app builds later. Raises TypeError."""
    app = getattr(signature, "app", None)
    name = (app.main or "celery") if app is not None and hasattr(app, "_tocsin_tracker") else None
    document = celery_values.encode_signature(signature)
    address_of = getattr(getattr(app, "_tocsin_tracker", None), "broker_address", None)
    return {
        "signature": json.dumps(document | ({BROKER_KEY: address_of(app)} if address_of else {})),
        "app": name,
        "needsApp": app is not None and _has_routes(app, document),
    }


def _has_routes(app: Any, document: Any) -> bool:
    """Return whether the app routes a task without the option `queue` to another queue than Celery's default."""
    if isinstance(document, list):
        return any(_has_routes(app, item) for item in document)
    if not isinstance(document, dict):
        return False
    name = document.get("task")
    options = document.get("options")
    if isinstance(options, dict) and "queue" in options:
        return False
    if not isinstance(name, str) or name.startswith("celery."):
        return _has_routes(app, list(document.values()))
    try:
        queue = getattr(app.tasks.get(name), "queue", None) or app.amqp.router.route({}, name)["queue"].name
    except Exception:  # a router of the team that reads the arguments
        return True
    return bool(queue != "celery")


def _identity(signature: Any) -> str:
    """Return the text by which a replay or a repair notices another signature."""
    text = _described(signature, ())
    return text if len(text) <= _MAX_SHOWN_CHARS else hashlib.sha256(text.encode()).hexdigest()


def _described(value: Any, outer_ids: tuple[int, ...]) -> str:
    """Return a text for any value that is the same in each process."""
    if id(value) in outer_ids:
        return "..."
    inner = partial(_described, outer_ids=(*outer_ids, id(value)))
    if isinstance(value, Mapping):
        return f"{{{', '.join(sorted(f'{inner(key)}: {inner(item)}' for key, item in value.items()))}}}"
    if isinstance(value, Set):
        return f"{{{', '.join(sorted(map(inner, value)))}}}"
    if isinstance(value, list | tuple | UserList):
        return f"[{', '.join(map(inner, value))}]"
    if hasattr(value, "__dict__") and (is_dataclass(value) or _ADDRESS.search(repr(value))):
        return type(value).__name__ + inner(
            {name: item for name, item in vars(value).items() if name[0] != "_"}
        )
    return ascii(value) if isinstance(value, str | bytes) else _ADDRESS.sub("", ascii(value))


def _outside_loop(function: Callable[[], Any]) -> Any:
    """Call the app's code in the workflow's context, but not in its loop, where Django refuses queries."""
    if not uses_django():
        return function()

    def call() -> Any:
        try:
            return function()
        finally:
            import_module("django.db").connections.close_all()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, call).result()


def map_payloads(result: Any, convert: Callable[[list[Any]], Any]) -> Any:
    """Return the result of `CanvasExecution.run` with converted values, and lists for its groups."""
    if isinstance(result, tuple):
        return [map_payloads(member, convert) for member in result]
    return result and convert(result)
