"""Schedule warning, and how to write an expression with another field."""

from __future__ import annotations

from dataclasses import dataclass

from tocsin.errors import Problem
from tocsin.schedules.cron import CronTable
from tocsin.schedules.kinds import WEEKDAYS

CODES = (
    "either_day", "nth_weekday", "every_minute", "uneven_step", "not_every_month", "leap_day", "clock_change",
    "drift", "far_away", "holidays_regional", "holidays_years",
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleWarning:
    """Warning about a valid schedule.

    `code` is one of CODES, `field` is a key of the schedule: `cron`, `every`. `fix` begins with the probable
    intention, in backticks.
    """

    code: str
    field: str
    detail: str
    fix: str

    def __str__(self) -> str:
        return f"{self.detail}; {self.fix}"

    @property
    def pointer(self) -> str:
        """Return the JSON pointer to the field in a job document."""
        return f"#/schedule/{self.field}"

    def as_dict(self) -> dict[str, str]:
        """Return the form that the API and the command line output for programs."""
        return Problem(pointer=self.pointer, code=self.code, detail=self.detail, fix=self.fix).as_dict()


def with_fields(table: CronTable, **texts: str) -> str:
    """Return the expression with other values for `second`, `minute`, `hour`, `day`, `month`, `weekday`."""
    names = ("second", "minute", "hour", "day", "month", "weekday")
    field_texts = [texts.get(name, field.text) for name, field in zip(names, table.fields, strict=True)]
    return " ".join(field_texts if table.resolution == 1 else field_texts[1:])


def name_of(weekday: int) -> str:
    """Return `MON` for 1."""
    return WEEKDAYS[weekday].upper()
