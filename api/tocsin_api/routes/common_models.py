"""Request and response models other than the job document. JSON uses camelCase, Python snake_case."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Literal

from pydantic import AwareDatetime, BeforeValidator, Field, JsonValue
from pydantic_core import PydanticCustomError

from tocsin.errors import ScheduleError
from tocsin.model.duration import Document, Whole
from tocsin.model.job import JobDocument, ScheduleField
from tocsin.model.responses import ErrorOut, Out, RunOut
from tocsin.model.status import RunOrigin, RunStatus
from tocsin.schedules.values import instant
from tocsin_api.http.pagination import Cursor, Limit
from tocsin_api.http.query import BodyTime, CommaList, Flag, Query, QueryInstant


def _instant(value: Any) -> Any:
    try:
        return None if value is None else instant("instant", value)
    except ScheduleError as error:
        raise PydanticCustomError(
            "instant_syntax", "{detail}", {"detail": error.detail, "fix": error.fix}
        ) from None


Instant = Annotated[AwareDatetime, BeforeValidator(_instant)]


Kinds = Annotated[list[Literal["http", "docker", "celery", "workflow", "notice"]], CommaList]


class JobQuery(Query):
    """Filters of the list of jobs; jobs must match all of them."""

    owner: str | None = Field(None, max_length=128, description="Jobs of this owner.")
    name: str | None = Field(None, max_length=128, description="Name; `*` matches any text.")
    label: list[str] = Field(
        default_factory=list,
        max_length=16,
        description="`key=value`; repeat the parameter to require several labels.",
    )
    paused: Flag | None = Field(None, description="true: only paused jobs; false: only active jobs.")
    kind: Kinds = Field(
        default_factory=list,
        description="Comma-separated list of `http`, `docker`, `celery`, `workflow`, `notice`.",
    )
    text: str | None = Field(
        None,
        max_length=200,
        description="Text that occurs in the name or the definition, such as a host name.",
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Created at or after this time.")
    to: QueryInstant | None = Field(None, description="Created before this time.")
    partial: Flag = Field(
        False, description="Return a partial list if shards are unreachable, and name these shards."
    )
    limit: Limit
    cursor: Cursor


class RunQuery(Query):
    """Filters of a job's runs; runs must match all of them."""

    status: Annotated[list[RunStatus], CommaList] = Field(
        default_factory=list, description="Comma-separated list of statuses."
    )
    origin: Annotated[list[RunOrigin], CommaList] = Field(
        default_factory=list, description="Comma-separated list of `schedule`, `manual`, `rerun`."
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Scheduled at or after this time.")
    to: QueryInstant | None = Field(None, description="Scheduled before this time.")
    limit: Limit
    cursor: Cursor


class ReasonBody(Document):
    """Optional reason for a change."""

    reason: str | None = Field(
        None, max_length=500, description="Free-text reason, shown with the paused job or the cancelled run."
    )


class EmptyBody(Document):
    """Empty object."""


class RetryBody(Document):
    """Changes of a repeated run."""

    task: dict[str, Any] | None = Field(
        None,
        description="Merge patch (RFC 7396) of the task, for the new run only.",
        examples=[{"http": {"json": {"amount": 5}}}],
    )


class RunBody(Document):
    """Manual run to start."""

    nominal_time: Instant | None = Field(None, description="Scheduled time of the run; default: now.")


class PreviewBody(Document):
    """Schedule to preview."""

    schedule: ScheduleField
    from_: BodyTime | None = Field(
        None,
        alias="from",
        description="Start of the preview, or its first day in the schedule's zone; default: now.",
    )
    count: Whole = Field(10, ge=1, le=1000, description="Number of scheduled times to return.")


class JobOut(JobDocument):
    """Job: its canonical document and the fields that the server adds."""

    job_id: str = Field(description="ID of the job.", examples=["job_0192f0c1a2b37d4e8f90a1b2c3d4e5f6"])
    version: int = Field(description="Version, incremented by every change; also the ETag.")
    created_at: datetime
    updated_at: datetime
    next_run_at: datetime | None = Field(description="Next scheduled time.")
    pause_reason: str | None
    warnings: list[ErrorOut] | None = Field(
        None, description="Probable mistakes in the job, with the likely intention; omitted in lists of jobs."
    )


class LastRunOut(Out):
    """Run of a job with the latest scheduled time."""

    run_id: str
    nominal_time: datetime
    status: RunStatus
    reason: str | None
    finished_at: datetime | None


class ListedJobOut(JobOut):
    """Job in a list."""

    last_run: LastRunOut | None = Field(None, description="Run with the latest scheduled time.")


class JobPage(Out):
    """Page of jobs."""

    items: list[ListedJobOut]
    next_cursor: str | None
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


class RunPage(Out):
    """Page of runs."""

    items: list[RunOut]
    next_cursor: str | None


class ExcludedOut(Out):
    """Excluded times of one day."""

    nominal_time: datetime
    last_time: datetime
    count: int = Field(description="Number of excluded times; 1,000 if there are more.")
    reason: str = Field(description="Holiday, weekday or date.", examples=["Christmas Day"])
    moved_to: datetime | None = Field(description="New time of the first one, if the schedule has `shift`.")


class PreviewOut(Out):
    """Preview of a schedule."""

    times: list[datetime]
    excluded: list[ExcludedOut] | None = Field(
        None, description="Excluded times up to the last one in `times`; only for schedules with `except`."
    )
    description: str
    schedule: dict[str, JsonValue]
    warnings: list[ErrorOut] = Field(
        description="Probable mistakes in the schedule, with the likely intention."
    )


class OccurrenceOut(Out):
    """Past or upcoming scheduled time with its outcome."""

    nominal_time: datetime
    outcome: Literal["run", "gap", "pending", "predicted"]
    run_id: str | None = None
    status: RunStatus | None = None
    reason: str | None = None
    last_time: datetime | None = Field(None, description="Last scheduled time of a gap.")
    count: int | None = Field(None, description="Number of scheduled times in a gap.")
    at_least: bool | None = None


class OccurrencePage(Out):
    """Occurrences in chronological order."""

    items: list[OccurrenceOut]
    truncated: bool = Field(description="Whether the list was truncated at the limit.")


class HealthOut(Out):
    """Health of the process or of its dependencies."""

    status: Literal["ok", "degraded", "unavailable"] = Field(
        description="`degraded`: some shards are unavailable."
    )
    problems: list[str] = Field(default_factory=list)


class ProblemOut(Out):
    """Problem document (RFC 9457)."""

    type: str
    title: str
    status: int
    detail: str
    instance: str
    code: str
    fix: str
    errors: list[ErrorOut] | None = None
