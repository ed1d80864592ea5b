"""Wording of the warnings that `job_advice` and the models of tasks share. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from tocsin.errors import Problem
from tocsin.model.secret_reference import references


def no_effect(path: str, condition: str, fix: str) -> Problem:
    """Return the warning that the field at this path of a job has no effect."""
    name = path.removeprefix("task/").replace("/", ".").removesuffix("Sec")
    return Problem(pointer=f"#/{path}", code="no_effect", detail=f"{name} has no effect {condition}", fix=fix)


def not_replaced(pointer: str, text: str, fix: str) -> Problem:
    """Return the warning that a variable or a reference stays as it is written."""
    return Problem(pointer=pointer, code="not_replaced", detail=f"{text[:80]} is not replaced here", fix=fix)


def unreplaced_secrets(fields: Mapping[str, Any], pointer: str, fix: str) -> Iterator[Problem]:
    """Yield a warning for each reference to a secret in these fields."""
    for name, place in references(fields, pointer):
        yield not_replaced(place, f"${{secret:{name}}}", fix)
