"""Template variables of the scheduled time in the arguments of tasks other than HTTP calls. Pure.

Programs have template languages of their own (`docker ps --format '{{ .ID }}'`), so all other braces stay unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from tocsin.model.tasks.task_kinds import TASK_KINDS
from tocsin.model.template import TIME_NAMES, map_texts

FIELDS = {name: kind.time_fields for name, kind in TASK_KINDS.items() if kind.time_fields}
ANY_NAME = re.compile("|".join(TIME_NAMES))
VARIABLE = re.compile(r'\{\{(?P<escape> *"\{\{" *\}\})?(?P<tail> *(?P<name>' + ANY_NAME.pattern + r") *\}\})")


def fill_task(task: Mapping[str, Any], values: Mapping[str, str]) -> dict[str, Any]:
    """Return a copy of a task with its variables replaced. Raises NoPeriodError."""
    ((kind, fields),) = task.items()

    def value_of(match: re.Match[str]) -> str:
        return "{{" + match["tail"] if match["escape"] else values[match["name"]]

    filled = {
        name: map_texts(fields[name], lambda text: VARIABLE.sub(value_of, text))
        for name in FIELDS.get(kind, ())
        if name in fields
    }
    return {kind: fields | filled}
