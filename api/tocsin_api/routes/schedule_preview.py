"""Preview of a schedule over HTTP."""

from __future__ import annotations

from datetime import datetime

from pydantic import Field, JsonValue

from tocsin.clock import now
from tocsin.errors import ScheduleError
from tocsin.model.access import Scope
from tocsin.model.duration import Document, Whole
from tocsin.model.job import ScheduleField
from tocsin.model.responses import ErrorOut, Out
from tocsin.schedules.outlook import preview_document
from tocsin.schedules.typed_times import preview_start
from tocsin_api.http.query import BodyTime
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, invalid


class PreviewBody(Document):
    """Schedule to preview."""

    schedule: ScheduleField
    from_: BodyTime | None = Field(
        None,
        alias="from",
        description="Start of the preview, or its first day in the schedule's zone; default: now.",
    )
    count: Whole = Field(10, ge=1, le=1000, description="Number of scheduled times to return.")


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


def preview(call: Call) -> ApiResponse:
    """POST /schedules/preview: computed without any shard."""
    body: PreviewBody = call.body
    try:
        start = preview_start(body.from_ or "now", body.schedule.time_zone, now())
    except ScheduleError as error:
        raise invalid("#/from", error.code, error.detail, error.fix) from None
    return as_json(preview_document(body.schedule, start, body.count))


OPERATIONS = (
    Operation(
        "previewSchedule",
        "POST",
        "/schedules/preview",
        preview,
        "Preview the next times of a schedule",
        tag="schedules",
        request=PreviewBody,
        response=PreviewOut,
        needs=Scope.READ,
    ),
)
