"""Find all errors of a schedule, while `parse` stops at the first one.

The invalid part is replaced by a harmless value and the schedule is parsed again, until there is no error. So each
rule exists only once, and every error is reported as if it were the only one.
"""

from __future__ import annotations

from collections.abc import Mapping

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.keys import as_mapping
from tocsin.schedules.parse import parse

_MAX_ERRORS = 20
_KINDS = {
    "cron": "0 0 * * *",
    "any": ["0 0 * * *"],
    "every": "1h",
    "everySec": 3600,
    "at": "2000-01-01T00:00:00Z",
}
_COMMON = ("timeZone", "start", "end", "jitter", "jitterSec")  # fields that every kind has
_FIELDS = ("dayOfWeek", "month", "dayOfMonth", "hour", "minute", "second")  # from last to first
_HARMLESS = {"dayOfMonth": "1", "month": "1", "dayOfWeek": "1"}


def faults_of(schedule: object) -> list[ScheduleError]:
    """Return all errors of the schedule, in the order in which `parse` finds them; empty if it is valid."""
    errors: list[ScheduleError] = []
    # Original fields of the expression that were replaced, by position from the end.
    replaced: dict[int, str] = {}
    remainder = schedule
    while len(errors) < _MAX_ERRORS:
        try:
            parse(remainder)
            break
        except ScheduleError as error:
            errors.append(_with_original_fields(error, replaced))
            following = _without(remainder, error, replaced)
            if following is None or following == remainder:
                break
            remainder = following
    return errors


def _with_original_fields(error: ScheduleError, replaced: Mapping[int, str]) -> ScheduleError:
    """Restore the user's fields in the correction, where harmless values had replaced them."""
    if not isinstance(error, Correctable) or error.instead.startswith(("every", "at", "{")):
        return error
    field_texts = error.instead.split()
    if not replaced or len(field_texts) not in (5, 6):
        return error
    for position, original in replaced.items():
        field_texts[position] = original
    return error.within(" ".join(field_texts))


def _without(
    remainder: object, error: ScheduleError, replaced: dict[int, str]
) -> dict[object, object] | None:
    """Return the schedule without this error; None when no further errors can be found."""
    if isinstance(remainder, str):
        remainder = as_mapping(remainder)
    if not isinstance(remainder, Mapping):
        return None
    field = next((key for key in remainder if str(key)[:40] == error.field), None)
    if "dialect" in remainder:  # a harmless expression is not one of the other dialect
        remainder = {key: value for key, value in remainder.items() if key != "dialect"}
        return remainder | {
            kind: _KINDS[kind] for kind in ("cron", "any") if kind in remainder and field != "dialect"
        }
    if error.code == "schedule_kind":
        return {key: value for key, value in remainder.items() if key in _COMMON} | {"every": _KINDS["every"]}
    if field == "timeZone":
        return {**remainder, field: "UTC"}  # a local time still needs a zone
    if error.code == "at_skipped":
        return {**remainder, "at": "2000-01-01T00:00:00"}  # also a local time, so that `gap` stays valid
    if field in _KINDS and field != "cron" and error.code != "duration_twice":
        return {**remainder, field: _KINDS[str(field)]}
    if field is not None and field != "cron":
        return {key: value for key, value in remainder.items() if key != field}
    if "cron" in remainder:
        return {**remainder, "cron": _expression(remainder["cron"], error, replaced)}
    return None


def _expression(text: object, error: ScheduleError, replaced: dict[int, str]) -> object:
    """Return the corrected expression, or the expression with a harmless value in the invalid field."""
    if isinstance(error, Correctable):
        return _KINDS["cron"] if error.instead.startswith(("every", "at", "{")) else error.instead
    field_texts = str(text).split()
    if error.field not in _FIELDS or len(field_texts) not in (5, 6):
        return _KINDS["cron"]
    position = -1 - _FIELDS.index(error.field)
    replaced[position] = field_texts[position]
    field_texts[position] = _HARMLESS.get(error.field, "0")
    return " ".join(field_texts)
