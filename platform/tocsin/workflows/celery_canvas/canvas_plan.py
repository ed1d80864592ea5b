"""Plan of a Celery canvas of release 0.4.0: its tasks with their options, and the way of their results. Pure.

The rules are those of Celery's `apply_async`:

- A chain gives its options to its first step, `link` and `task_id` to its last, and `link_error` to all.
- A group gives its options to all members. A chord also gives them to its body, except for a delay.
- A group in a group, and a chain in a chain, are replaced by their members, without their options. In the header
  of a chord, the members of such a group come in reverse order.
- In a chain, a group of one is its member, an empty group is left out, and a group before a step is a chord.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from tocsin.model.tasks.celery_task import OPTIONS_HEADER, RESULT_HEADER, SENDING_OPTIONS, CeleryTask
from tocsin.workflows.celery_canvas import celery_values

Signature = Mapping[str, Any]  # in the form of `celery_values.encode`
_BUILT_IN = {"celery.chunks": "chunks", "celery.map": "map", "celery.starmap": "map"}
_DELAYS = ("countdown", "eta")
# `freeze` adds these for Celery's own bookkeeping, which the workflow replaces.
_BOOKKEEPING = ("chain", "chord", "group_id", "group_index", "reply_to")


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """Message of a task. Unless it is immutable, it gets the previous result before its arguments."""

    name: str
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    is_immutable: bool
    options: Mapping[str, Any]  # of `apply_async`, except for the following
    countdown: float = 0.0
    eta: datetime | None = None
    links: Sequence[Node] = ()
    errbacks: Sequence[Signature] = ()

    def task(self, previous: Sequence[Any], *, needs_app: bool = False) -> dict[str, Any]:
        """Return the task of its run. Raises ValueError for an invalid name or option."""
        options = dict(self.options)
        fields = {field: options.pop(name) for name, field in SENDING_OPTIONS.items() if name in options}
        if isinstance(expires := options.pop("expires", None), int | float):
            fields["expiresSec"] = expires
        elif expires is not None:
            fields["expiresAt"] = _instant(expires)
        headers = {**options.pop("headers", {}), RESULT_HEADER: "1"}
        headers[OPTIONS_HEADER] = json.dumps({"options": options, "needsApp": needs_app})
        task = CeleryTask.model_validate(
            {"name": self.name, "completion": "callback", "headers": headers, **fields}
        )
        arguments = {
            "args": [*(() if self.is_immutable else previous), *self.args],
            "kwargs": dict(self.kwargs),
        }
        return task.model_dump(mode="json", by_alias=True, exclude_unset=True) | arguments


@dataclass(frozen=True, slots=True)
class Chain:
    """Steps that each get the result of the previous one."""

    steps: Sequence[Node]


@dataclass(frozen=True, slots=True)
class Group:
    """Members that run concurrently."""

    members: Sequence[Node]


@dataclass(frozen=True, slots=True)
class Chord:
    """Body that gets the results of a header. If a member fails, the errbacks of the body are called."""

    header: Group
    body: Node
    args: Sequence[Any] = ()  # for each member


Node = Call | Chain | Group | Chord


def plan(signature: Signature) -> Node:
    """Return the plan of a canvas. Raises ValueError for one that cannot run durably."""
    if not isinstance(signature, Mapping) or not isinstance(signature.get("task"), str):
        raise ValueError(
            f"{signature!r:.80} is not a Celery signature: write task.s(…), or a chain, group or chord"
        )
    return _node(_chunks(signature) if _kind(signature) == "chunks" else signature, {})


def _kind(signature: Signature) -> str:
    return str(signature.get("subtask_type") or _BUILT_IN.get(signature["task"], ""))


def _node(signature: Signature, inherited: Mapping[str, Any], errbacks: Sequence[Signature] = ()) -> Node:
    own = signature.get("options") or {}
    stamps = {name: own[name] for name in ("stamped_headers", *own.get("stamped_headers", ())) if name in own}
    options = {
        name: value
        for name, value in {**own, **inherited, **stamps}.items()
        if value is not None and name not in _BOOKKEEPING
    }
    if errbacks:
        own_errbacks = _as_list(options.get("link_error"))
        options["link_error"] = own_errbacks + [
            errback for errback in errbacks if errback not in own_errbacks
        ]
    match _kind(signature):
        case "chain":
            return _chain(signature, options)
        case "group":
            return _group(signature, options)
        case "chord":
            return _chord(signature, options)
        case "chunks":
            raise ValueError("chunks can only be a whole canvas: write task.chunks(…).group()")
        case "map":
            return _call(signature, {"route_name": signature["kwargs"]["task"]["task"], **options})
        case "":
            return _call(signature, options)
        case kind:
            raise ValueError(
                f"a durable canvas does not support signatures of the type {kind!r}: use chain, group or chord"
            )


def _call(signature: Signature, options: dict[str, Any]) -> Call:
    countdown = float(options.pop("countdown", 0))
    eta = options.pop("eta", None)
    links, errbacks = (_as_list(options.pop(name, None)) for name in ("link", "link_error"))
    return Call(
        name=signature["task"],
        args=signature.get("args") or (),
        kwargs=signature.get("kwargs") or {},
        is_immutable=bool(signature.get("immutable")),
        options=options,
        countdown=countdown,
        eta=_instant(eta) if eta and not countdown else None,
        links=[_node(link, {}) for link in links],
        errbacks=errbacks,
    )


def _chain(signature: Signature, options: dict[str, Any]) -> Node:
    steps: list[Signature] = []
    for step in reversed(list(_steps(signature))):
        if _kind(step) == "group" and not _members(step):
            continue
        if _kind(step) == "group" and steps:
            steps[-1] = {
                "task": "celery.chord",
                "subtask_type": "chord",
                "kwargs": {"header": step, "body": steps[-1]},
            }
        else:
            steps.append(step)
    if not steps:
        return Group(()) if _members(signature) else Chain(())
    last = dict(steps[0].get("options") or {})
    if "task_id" in options:
        last.setdefault("task_id", options.pop("task_id"))
    if "link" in options:
        last["link"] = _as_list(last.get("link")) + _as_list(options.pop("link"))
    steps[0] = {**steps[0], "options": last}
    errbacks = _as_list(options.pop("link_error", None))
    return Chain(
        [_node(step, {} if number else options, errbacks) for number, step in enumerate(reversed(steps))]
    )


def _steps(signature: Signature) -> Iterator[Signature]:
    if _kind(signature) == "chain" or (_kind(signature) == "group" and len(_members(signature)) == 1):
        for member in _members(signature):
            yield from _steps(member)
    else:
        yield signature


def _group(signature: Signature | Sequence[Signature], options: Mapping[str, Any]) -> Group:
    inherited = _without(options, "task_id", "link_error")
    return Group(
        [_node(member, inherited, _as_list(options.get("link_error"))) for member in _flattened(signature)]
    )


def _flattened(group: Signature | Sequence[Signature], step: int = 1) -> Iterator[Signature]:
    for member in _members(group):
        if _kind(member) == "group":
            yield from _flattened(_members(member)[::step], step)
        elif _kind(member) != "chain" or _members(member):
            yield member


def _chord(signature: Signature, options: dict[str, Any]) -> Chord:
    fields = signature["kwargs"]
    if not fields.get("body"):
        raise ValueError("the chord has no body: write chord(header, body)")
    if fields.get("kwargs"):
        raise ValueError("a durable chord has no keyword arguments: give them to the tasks of its header")
    header = _group(list(_flattened(fields["header"], -1)), _without(options, "link", "link_error"))
    if "link" in options:
        options["link"] = _as_list(fields["body"].get("options", {}).get("link")) + _as_list(options["link"])
    body = _node(
        fields["body"], _without(options, "link_error", *_DELAYS), _as_list(options.get("link_error"))
    )
    return Chord(header, body, signature.get("args") or ())


def _chunks(signature: Signature) -> Signature:
    task, items, size = (signature["kwargs"][name] for name in ("task", "it", "n"))
    if signature.get("options"):
        raise ValueError("Celery ignores the options of chunks: write task.chunks(…).group().set(…)")
    parts = [
        {
            "task": "celery.starmap",
            "kwargs": {"task": task, "it": items[start : start + size]},
            "immutable": True,
        }
        for start in range(0, len(items), size)
    ]
    return {"task": "celery.group", "subtask_type": "group", "kwargs": {"tasks": parts}}


def _members(container: Signature | Sequence[Signature]) -> Sequence[Signature]:
    return list(container["kwargs"]["tasks"] or ()) if isinstance(container, Mapping) else container


def _as_list(signatures: Any) -> list[Signature]:
    return [signatures] if isinstance(signatures, Mapping) else list(signatures or ())


def _without(options: Mapping[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name not in names}


def _instant(value: Any) -> datetime:
    """Return the time of `eta` or `expires`; Celery takes one without a time zone for UTC."""
    time = celery_values.decode(value)
    time = time if isinstance(time, datetime) else datetime.fromisoformat(time)
    return time.replace(tzinfo=time.tzinfo or UTC)
