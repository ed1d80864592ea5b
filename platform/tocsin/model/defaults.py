"""Default values in stored documents: fields are added and removed between releases, while stored jobs stay. Pure.

`stored` leaves out fields whose value is an empty default: null, false, 0 or empty. So a process of the previous
release, which refuses unknown fields, can read every job that uses no new feature. Other defaults are stored with the
value that they had at that time: the default of a new field must therefore be an empty value.

`completed` is the reverse. Without it, responses about older jobs would lack new fields, and applying an unchanged
file would change all jobs.

The fields in `EXTRAS` are stored apart from the definition, so that the previous release can also read the jobs that
use them. `stored_parts` and `with_extras` are the same two steps for them.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, get_args

from tocsin.model.duration import Document
from tocsin.model.job import EXTRAS, NEED_SCHEDULE, JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.workflow_limits import canonical, unused_values


def stored(document: Document) -> dict[str, Any]:
    """Return the document, or a part of one, in the form for the database."""
    if isinstance(document, JobDocument):
        return stored_parts(document.document())[0]
    shortened: dict[str, Any] = _stored(type(document), document.model_dump(mode="json"))
    return shortened


def stored_parts(document: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the definition of a job and the extras that it uses, in the form for the database."""
    definition = _stored(JobDocument, document)
    extras = {name: value for name in EXTRAS if (value := definition.pop(name, None)) is not None}
    return definition, extras


def known_extras() -> list[str]:
    """Return the names of the extras that this release knows; a newer one may have stored others."""
    return [
        name for name in EXTRAS if any(field.alias == name for field in JobDocument.model_fields.values())
    ]


def keep_extras(document: JobDocument, current: Mapping[str, Any]) -> JobDocument:
    """Return the document with the extras of the current job that it does not mention; null removes one.

    Programs of the previous release replace jobs without knowing the extras. Raises InvalidError.
    """
    names = {field.alias or name: name for name, field in JobDocument.model_fields.items()}
    kept = {
        extra: current[extra]
        for extra in known_extras()
        if extra in current and names[extra] not in document.model_fields_set
    }
    return parse_job({**document.document(), **kept}) if kept else document


def keep_unlimited(document: JobDocument, current: Mapping[str, Any]) -> JobDocument:
    """Return the document without the limits whose values the current job already has, but does not apply.

    For documents that do not list their limits: files of releases in which workflows had none contain such values.
    """
    workflow = document.task.workflow
    unused = unused_values(current)
    if workflow is None or not unused:
        return document
    new_values = {"timeout": document.timeout_sec, "maxAttempts": document.retry_policy.max_attempts}
    limits = tuple(limit for limit in workflow.limits if unused.get(limit) != new_values[limit])
    task = document.task.model_copy(update={"workflow": workflow.model_copy(update={"limits": limits})})
    return document.model_copy(update={"task": task})


def _stored(model: type[Document], value: Any) -> Any:
    if isinstance(value, list):
        return [_stored(model, item) for item in value]
    if not isinstance(value, dict):
        return value
    defaults, inner = _fields(model)
    return {
        name: _stored(inner[name], part) if name in inner else part
        for name, part in value.items()
        if part or name not in defaults or part != defaults[name]
    }


def completed(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document with all its fields in order; the same object if it is complete."""
    return canonical(_completed(JobDocument, document))


def with_extras(document: dict[str, Any], extras: dict[str, Any] | None) -> dict[str, Any]:
    """Return the document with its stored extras, without those that this release does not know."""
    if not extras:
        return document
    readable_extras = {name: extras[name] for name in known_extras() if name in extras}
    # Removed by the previous release, which does not know what needs a schedule.
    if document["schedule"] is None:
        readable_extras = {
            name: value for name, value in readable_extras.items() if name not in NEED_SCHEDULE
        }
    return document | {name: _completed_field(name, value) for name, value in readable_extras.items()}


def _completed_field(name: str, value: Any) -> Any:
    inner = _fields(JobDocument)[1]
    return _completed(inner[name], value) if name in inner else value


def _completed(model: type[Document], value: Any) -> Any:
    if isinstance(value, list):
        items = [_completed(model, item) for item in value]
        return value if all(new is old for new, old in zip(items, value, strict=True)) else items
    if not isinstance(value, dict):
        return value
    defaults, inner = _fields(model)
    changed = {
        name: new
        for name, part in inner.items()
        if name in value and (new := _completed(part, value[name])) is not value[name]
    }
    if not changed and value.keys() >= defaults.keys():
        return value
    complete = {**defaults, **value, **changed}
    positions = {
        field.alias or name: position for position, (name, field) in enumerate(model.model_fields.items())
    }
    return {
        name: complete[name]
        for name in sorted(complete, key=lambda name: positions.get(name, len(positions)))
    }


@lru_cache
def _fields(model: type[Document]) -> tuple[dict[str, Any], dict[str, type[Document]]]:
    """Return the serialized defaults by name, and the fields that contain documents."""
    defaults = model.model_construct().model_dump(mode="json", warnings=False)
    if model is JobDocument:
        defaults = {name: value for name, value in defaults.items() if name not in EXTRAS}
    inner = {
        field.alias or name: part
        for name, field in model.model_fields.items()
        for part in (field.annotation, *get_args(field.annotation))
        if isinstance(part, type) and issubclass(part, Document)
    }
    return defaults, inner
