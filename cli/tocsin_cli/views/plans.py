"""Plans of `apply` and `diff` as text: `+` create, `~` update with the changed fields, `-` delete."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from tocsin.schedules.values import instant_text
from tocsin_cli.files.plan import Action, Step
from tocsin_cli.views.tables import clean
from tocsin_cli.views.times import exact_wall, zone_of

_SIGN = {Action.CREATE: "+", Action.UPDATE: "~", Action.UNCHANGED: " ", Action.DELETE: "-"}
_MAX_VALUE_LENGTH = 100
ROWS = 200  # of the Markdown table, since GitHub limits comments to 65,536 characters


def plan_text(steps: Sequence[Step], zones: dict[str, str | None]) -> str:
    """Return the lines of all steps that make changes."""
    return "\n".join(line for step in steps for line in _step(step, zones.get(step.name)))


def summary(steps: Sequence[Step], *, applied: bool) -> str:
    """Return a summary such as `1 created, 2 updated, 3 unchanged`, or `1 to create, …` unless `applied`."""
    count = {action: sum(step.action is action for step in steps) for action in Action}
    verbs = ("created", "updated", "deleted") if applied else ("to create", "to update", "to delete")
    drifted = sum(step.drifted for step in steps)
    drift = f"; {drifted} changed on the server since the last apply" if drifted else ""
    deleted = f"{count[Action.DELETE]} {verbs[2]}, " if count[Action.DELETE] else ""
    return (
        f"{count[Action.CREATE]} {verbs[0]}, {count[Action.UPDATE]} {verbs[1]}, {deleted}"
        f"{count[Action.UNCHANGED]} unchanged{drift}"
    )


def markdown(steps: Sequence[Step], zones: dict[str, str | None]) -> str:
    """Return the plan as Markdown for a comment or a job summary, with at most ROWS jobs."""
    changes = [step for step in steps if step.action is not Action.UNCHANGED]
    lines = [f"### tocsin: {summary(steps, applied=False)}"]
    if changes:
        lines += ["", "| | Job | |", "|---|---|---|"]
    for step in changes[:ROWS]:
        first, *more = _step(step, zones.get(step.name))
        cell = "<br>".join(_plain(line.strip()) for line in more)
        lines.append(f"| `{first[0]}` | {_plain(first[2:])} | {cell} |")
    if len(changes) > ROWS:
        lines += ["", f"… and {len(changes) - ROWS} more: `tocsin diff` shows them"]
    return "\n".join(lines)


def _plain(text: str) -> str:
    """Escape the special characters of Markdown and HTML."""
    return re.sub(r"([\\|*_`<>\[\]#~&])", r"\\\1", text)


def as_dict(step: Step) -> dict[str, Any]:
    """Return a step as a JSON object."""
    return {
        "name": step.name,
        "action": step.action.value,
        "drifted": step.drifted,
        "changes": [
            {"field": item.field, "before": item.before, "after": item.after} for item in step.differences
        ],
        "nextBefore": [instant_text(fire) for fire in step.next_before],
        "nextAfter": [instant_text(fire) for fire in step.next_after],
    }


def _step(step: Step, zone: str | None) -> list[str]:
    if step.action is Action.UNCHANGED:
        return []
    drifted = " (changed on the server since the last apply)" if step.drifted else ""
    taken = f" (currently in the set {step.taken_from})" if step.taken_from else ""
    lines = [f"{_SIGN[step.action]} {step.name}{drifted}{taken}"]
    lines += [
        f"    {item.field}: {_value(item.before, item.field)} → {_value(item.after, item.field)}"
        for item in step.differences
    ]
    if step.past_start:
        since = _fires([step.past_start], zone)
        lines.append(f"    starts in the past: `catchUp` applies to the times since {since}")
    if step.action is Action.CREATE and step.next_after:
        lines.append(f"    next: {_fires(step.next_after, zone)}")
    elif step.next_before or step.next_after:
        lines += [
            f"    next before: {_fires(step.next_before, zone)}",
            f"    next after:  {_fires(step.next_after, zone)}",
        ]
    return lines


def _fires(fires: Sequence[datetime], zone: str | None) -> str:
    return ", ".join(exact_wall(fire, zone_of(zone)) for fire in fires) or "never"


def _value(value: Any, field: str) -> str:
    if value is None:
        return "(none)"
    if isinstance(value, float) and value.is_integer() and field.endswith("Sec"):
        value = int(value)
    text = clean(json.dumps(value, ensure_ascii=False))
    return text if len(text) <= _MAX_VALUE_LENGTH else text[: _MAX_VALUE_LENGTH - 1] + "…"
