"""Definitions of jobs as text: descriptions, YAML, and the changes made in an editor."""

from __future__ import annotations

import difflib
from typing import Any

from tocsin import schedules, yaml_strict
from tocsin.errors import TocsinError
from tocsin.json_losses import changed_number, loses_digits
from tocsin.model.problems import parse_job
from tocsin.model.status import SERVER_FIELDS
from tocsin_api.console.api_client import RefusedError


def describe_schedule(job: dict[str, Any]) -> str:
    """Return a readable description of a job's schedule."""
    if not job.get("schedule"):
        return "only when started manually"
    try:
        return schedules.describe(schedules.parse(job["schedule"], job["name"]))
    except TocsinError:  # schedule of a newer release
        return "on a schedule that this version does not support"


def document(job: dict[str, Any]) -> dict[str, Any]:
    """Return the definition of a job, without the fields that the server adds."""
    return {name: value for name, value in job.items() if name not in SERVER_FIELDS}


def brief(job: dict[str, Any]) -> dict[str, Any]:
    """Return the definition of a job without default values, as in a job file."""
    full = document(job)
    try:
        short = parse_job(full).model_dump(mode="json", exclude_defaults=True)
    except TocsinError:  # fields of a newer release
        return full
    if "max" in short.get("concurrency", ()):  # alone, it would mean `queue`
        short["concurrency"]["overlap"] = full["concurrency"]["overlap"]
    return _pick_fields(full, short)


def _pick_fields(full: dict[str, Any], short: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `short` with their values from `full`, which keep their original notation."""
    return {
        name: _pick_fields(value, short[name])
        if isinstance(value, dict) and isinstance(short[name], dict)
        else value
        for name, value in full.items()
        if name in short and value is not None and (name, value) != ("jitterSec", 0)
    }


def as_yaml(job: dict[str, Any]) -> str:
    """Return the definition of a job as the text of a job file."""
    return yaml_strict.dump(brief(job))


def changes_in(before: dict[str, Any], text: str) -> dict[str, Any]:
    """Return the merge patch from a document to the edited YAML text. Raises RefusedError."""
    return _difference(before, parse_mapping(text))


def changed_lines(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """Return the lines of a unified diff between two documents as YAML, without its header."""
    old, new = (yaml_strict.dump(document).splitlines() for document in (before, after))
    return list(difflib.unified_diff(old, new, n=2, lineterm=""))[3:]


def parse_mapping(text: str) -> dict[str, Any]:
    """Parse the YAML text of an editor. Raises RefusedError."""
    try:
        documents = yaml_strict.read(text)
    except yaml_strict.YamlError as error:
        detail = f"line {error.place.line}: {error.problem}"
        raise RefusedError(422, {"title": "Invalid YAML", "detail": detail, "fix": error.fix}) from None
    after = documents[0].value if len(documents) == 1 else None
    if not isinstance(after, dict):
        raise RefusedError(
            422,
            {
                "title": "The definition must be a mapping",
                "detail": "",
                "fix": "write fields as `name: value`",
            },
        )
    for pointer, number in documents[0].floats.items():
        if loses_digits(number):
            loss = changed_number(number)
            detail = f"line {documents[0].places[pointer].line}: {loss.detail}"
            raise RefusedError(422, {"title": "A value would be changed", "detail": detail, "fix": loss.fix})
    return after


def _difference(before: dict[str, Any], after: dict[str, Any]) -> dict[str, Any]:
    """Return the merge patch (RFC 7396) between two documents; None removes a field."""
    patch: dict[str, Any] = {name: None for name in before if name not in after}
    for name, value in after.items():
        old = before.get(name)
        if isinstance(value, dict) and isinstance(old, dict):
            if inner := _difference(old, value):
                patch[name] = inner
        elif value != old:
            patch[name] = value
    return patch
