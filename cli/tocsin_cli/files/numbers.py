"""Warnings about numbers in a job file that the task does not receive as they are written."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from tocsin.errors import Problem
from tocsin.json_losses import changed_number, loses_digits
from tocsin.yaml_strict import Document


def changed_numbers(job: Document, defaults: Document | None, merged: Any) -> Iterator[Problem]:
    """Yield a warning for each changed number of the job's task, also for one that `merged` has from the defaults."""
    floats = dict(job.floats)
    for default_pointer, text in defaults.floats.items() if defaults else ():
        pointer = default_pointer.replace("/defaults", "", 1)
        if pointer not in job.places and _has_field(merged, pointer):
            floats[pointer] = text
    for pointer, text in floats.items():
        # A workflow converts a number for a `str` or a `Decimal`, so its spelling matters too.
        is_changed = _loses_spelling if pointer.startswith("#/task/workflow/") else loses_digits
        if pointer.startswith("#/task/") and is_changed(text):
            yield changed_number(text, pointer)


def _has_field(value: Any, pointer: str) -> bool:
    for key in pointer.split("/")[1:]:
        items = dict(enumerate(value)) if isinstance(value, list) else value
        fields = {str(name): item for name, item in items.items()} if isinstance(items, dict) else {}
        if (name := key.replace("~1", "/").replace("~0", "~")) not in fields:
            return False
        value = fields[name]
    return True


def _loses_spelling(number: str) -> bool:
    written = Decimal(number.replace(".0e", "e"))  # an export writes 1e-07 as 1.0e-07
    return written.as_tuple() != Decimal(repr(float(number))).as_tuple()
