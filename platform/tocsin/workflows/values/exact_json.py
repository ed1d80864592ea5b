"""Exact storage of JSON in jsonb columns.

PostgreSQL sorts the keys of an object, turns `1e22` into an integer and cannot store NUL. A workflow that loops over
an object from its history could then decide differently than before the object was stored. If jsonb would change a
field, the document therefore also contains that field's original text, under EXACT. A long value is stored only in
this text, so PostgreSQL builds no tree of it. The body or arguments of a job's task have their own columns, since
older releases refuse tasks with unknown keys.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from tocsin.model.tasks.task_kinds import TASK_KINDS, kinds_that
from tocsin.workflows.history.events import json_size
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.values.json_text import LARGE_BYTES, decode_json, encode_json

EXACT = "exact"
OMITTED = "tocsin/omitted"  # key of the placeholder for a large value that was not read
TEXT_ONLY_BYTES = 2000  # PostgreSQL begins to compress a row at this size
OUTLINE_BYTES = 4000  # of a field in the outline of a task
_VALUES = frozenset({"args", "kwargs", "result", "value"})  # no statement reads inside them
_EXACT_HEADER = "tocsin-exact"  # of a workflow's Celery task, because older releases accept any header
_OF_WORKFLOWS = ("activity", "workflow")
_ARGUMENTS = ("args", "kwargs")
_WITH_ARGUMENTS = kinds_that(lambda kind: kind.has_arguments)
_BODY_FIELDS = {name: kind.body_field for name, kind in TASK_KINDS.items() if kind.body_field}
_INTEGERS = 1e16  # larger floats are written with an exponent, which jsonb returns as an integer


def with_text(document: Mapping[str, Any], payload: Payload | None = None) -> Mapping[str, Any]:
    """Return the document for a jsonb column, with the text of the fields that are long or would change."""
    known_texts = payload.texts if payload else {}
    fields = dict(document)
    texts = []
    for name, value in document.items():
        if type(value) is int or (type(value) is str and name not in _VALUES and "\0" not in value):
            continue  # most fields, so they are spared the calls
        if (
            name in _VALUES
            and value
            and len(text := known_texts.get(name) or encode_json(value)) > TEXT_ONLY_BYTES
        ):
            del fields[name]
            texts.append(b'"%b":%b' % (name.encode(), text))
        elif not _is_kept(value):
            texts.append(encode_json({name: value})[1:-1])
    return fields | {EXACT: (b"{%b}" % b",".join(texts)).decode()} if texts else document


def from_text(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document as it was before `with_text`. Keys added later are kept."""
    if EXACT not in document:
        return document
    restored = {**document, **decode_json(document[EXACT])}
    del restored[EXACT]
    return restored


def task_with_text(task: dict[str, Any]) -> dict[str, Any]:
    """Return the task of an activity or a child workflow for a jsonb column, with the text of its arguments."""
    if "celery" in task and (body := changed_body(task)) is not None:
        headers = {**task["celery"].get("headers", {}), _EXACT_HEADER: json.dumps(body)}
        return {"celery": {**task["celery"], "headers": headers}}
    return {
        kind: {
            **_without_arguments(fields),
            **with_text({name: fields[name] for name in _ARGUMENTS if name in fields}),
        }
        if kind in _OF_WORKFLOWS
        else fields
        for kind, fields in task.items()
    }


def _without_arguments(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name not in _ARGUMENTS}


def outline_of(task: dict[str, Any]) -> dict[str, Any] | None:
    """Return a task with large arguments without these and other long fields; None for any other task."""
    ((kind, fields),) = task.items()
    if kind not in (*_OF_WORKFLOWS, *_WITH_ARGUMENTS) or json_size(fields) <= LARGE_BYTES:
        return None
    others = _without_arguments(fields).items()
    return {
        kind: {
            name: part for name, part in others if kind in _OF_WORKFLOWS or json_size(part) <= OUTLINE_BYTES
        }
    }


def task_from_text(task: dict[str, Any]) -> dict[str, Any]:
    """Return the task as it was before `task_with_text`."""
    if "celery" in task and _EXACT_HEADER in task["celery"].get("headers", ()):
        headers = dict(task["celery"]["headers"])
        return {"celery": {**task["celery"], **json.loads(headers.pop(_EXACT_HEADER)), "headers": headers}}
    return {kind: from_text(fields) if kind in _OF_WORKFLOWS else fields for kind, fields in task.items()}


def body_of(task: dict[str, Any]) -> Any:
    """Return the JSON that a job's task passes on: the body of a request, or the arguments of a function."""
    for kind, fields in task.items():
        if kind in _WITH_ARGUMENTS:
            return {name: fields[name] for name in _ARGUMENTS if name in fields}
        if kind in _BODY_FIELDS:
            return fields.get(_BODY_FIELDS[kind])
    return None


def changed_body(task: dict[str, Any]) -> Any:
    """Return `body_of(task)` if jsonb would change it, else None."""
    body = body_of(task)
    return None if _is_kept(body) else body


def task_with_body(task: dict[str, Any], body: Any) -> dict[str, Any]:
    """Return the task with the stored result of `changed_body`."""
    if body is None:
        return task
    return {
        kind: fields | ({_BODY_FIELDS[kind]: body} if kind in _BODY_FIELDS else body)
        for kind, fields in task.items()
    }


def _is_kept(value: Any) -> bool:
    """Return whether jsonb returns this value unchanged."""
    if isinstance(value, str):
        return "\0" not in value
    if isinstance(value, float):
        return abs(value) < _INTEGERS and (value != 0 or str(value) == "0.0")
    if isinstance(value, (list, tuple)):
        return all(map(_is_kept, value))
    if isinstance(value, dict) and value:
        keys = [(len(key), key) for key in map(str.encode, value)]
        return keys == sorted(keys) and all(map(_is_kept, (*value, *value.values())))
    return True
