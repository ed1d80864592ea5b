"""Types of the options of a workflow's start, for both clients.

mypy checks all keywords of a start by `with_args` or by name. Next to a workflow object, an unknown keyword is an
argument of its function, and PEP 612 allows no keyword options next to a ParamSpec: those arguments are not checked.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Concatenate

from tocsin.workflows import keywords
from tocsin.workflows.keywords import StartKeywords

IfRunning = keywords.IfRunning | None
IfEnded = keywords.IfEnded | None
Tier = keywords.Tier | None

Message = str | Callable[[Any], Any] | tuple[Any, ...] | Mapping[str, Any]
"""Message of a start: `"stop"`, `(Basket.add, "tea")` or `{"name": "add", "kwargs": {"item": "tea"}}`."""


def start_message[**P](
    method: Callable[Concatenate[Any, P], object], /, *args: P.args, **kwargs: P.kwargs
) -> Message:
    """Return the signal or update of a start, with arguments that mypy checks: `start_message(Basket.add, "tea")`."""
    return {"name": method, "args": args, "kwargs": kwargs}


class StartOptions(StartKeywords, total=False):
    """Keywords of a start by `with_args`."""

    signal: Message | None
    update: Message | None
    kwargs: Mapping[str, Any]
    ifRunning: IfRunning
    ifEnded: IfEnded


class NamedStartOptions(StartOptions, total=False):
    """Keywords of a start by name, which can be any field of POST /workflows."""

    args: Sequence[Any] | None
    timeoutSec: float | None
    timeout_sec: float | None
    retryPolicy: Mapping[str, Any] | None
    delaySec: float | None
    delay_sec: float | None
