"""Response models for runs, shared by the server and the client. Field names are camelCase in JSON."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from pydantic import BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from tocsin.model.status import RunOrigin, RunStatus

_TRACEBACK = (
    "Only in GET /runs/{runId}, after an exception in a workflow, an activity or a Celery step: a text, or with a "
    "codec an object that holds the encrypted text."
)
KEPT_TIME = (
    "Scheduled time that the task gets, if `nominalTime` is only the instant of the request: for a time older than "
    "the history, a repeated workflow, and a retry with `keepTime`."
)


class Out(BaseModel):
    """Base class of response models, with camelCase names in JSON."""

    model_config = ConfigDict(alias_generator=to_camel, validate_by_name=True, serialize_by_alias=True)


class ErrorOut(Out):
    """Invalid field."""

    pointer: str = Field(description="JSON pointer of the field.")
    code: str
    detail: str
    fix: str


class AttemptOut(Out):
    """Execution of a run."""

    attempt: int = Field(description="Starts at 1.")
    started_at: datetime | None
    finished_at: datetime | None
    reason: str | None = Field(description="Code of the way in which it ended, such as `timeout`.")
    error: str | None = Field(description="Text of the failure.")
    http_status: int | None = Field(description="Status of the target's response.")
    worker: str | None
    traceback: str | dict[str, str] | None = Field(None, description=_TRACEBACK)


class OutputOut(Out):
    """Output of the target: `text` if it can be decoded, otherwise `base64`."""

    content_type: str | None
    size: int = Field(description="Size in bytes of the complete output, even if it was truncated.")
    truncated: bool
    text: str | None = None
    base64: str | None = None


class UpstreamOut(Out):
    """Run of an upstream job; the last one if its job has several in the period."""

    job: str
    run_id: str | None
    status: RunStatus | None


class DelayOut(Out):
    """Largest part of the delay of a run."""

    cause: str = Field(
        description="What it waited for: `node`, `maintenance`, `upstream`, `overlap`, `limit`, "
        "`team_limit`, `pause`, `worker` or `unknown`."
    )
    sec: float


class WorkflowPartOut(Out):
    """Activity or child of a workflow."""

    name: str = Field(description="Name of its function, or the kind of its task.")
    parent_run_id: str | None


class RunOut(Out):
    """A run."""

    run_id: str
    job_id: str
    job_name: str = Field(description="Name of the job. For a workflow that a client has started, its ID.")
    nominal_time: datetime = Field(description="Scheduled time, without jitter.")
    status: RunStatus
    origin: RunOrigin
    kind: str | None = Field(None, description="Kind of the task, such as `http` or `workflow`.")
    unresolved: bool = Field(
        False, description="Whether the run has failed, and was neither retried nor dismissed."
    )
    backfill: bool = Field(
        False, description="Whether the run is part of a backfill; `origin` is then `manual`."
    )
    notification: bool = Field(
        False, description="Whether the run of a channel delivers a notification; `origin` is then `manual`."
    )
    attempt: int = Field(description="Number of the current or last attempt; 0 until the run is queued.")
    reason: str | None = Field(description="Code of the cause of its status, such as `timeout` or `limit`.")
    error: str | None = Field(description="Text of the failure.")
    http_status: int | None = Field(description="Status of the target's response.")
    created_at: datetime
    fired_at: datetime | None = Field(description="Time at which it was last queued.")
    started_at: datetime | None = Field(description="Start of the first attempt.")
    finished_at: datetime | None = Field(description="Time at which it got its final status.")
    lateness_sec: float | None = Field(
        description="Delay of the start: the start minus the scheduled time and jitter; null in backfills."
    )
    delay: DelayOut | None = Field(None, description="Only for a run that started more than 2 s late.")
    duration_sec: float | None = Field(description="Time from the start to the end, including backoffs.")
    next_attempt_at: datetime | None = Field(
        description="Time of the next retry, or of a manual run that waits."
    )
    cancel_requested: bool = Field(description="Whether its cancellation was requested.")
    progress: int | None = Field(description="Progress in percent, as reported by the target.")
    progress_note: str | None = Field(description="Progress note, as reported by the target.")
    redriven: bool = Field(description="Whether the run had failed permanently and was redriven.")
    rerun_of: str | None = Field(description="ID of the run that this one repeats.")
    kept_time: datetime | None = Field(None, description=KEPT_TIME)
    attempts: list[AttemptOut]
    traceback: str | dict[str, str] | None = Field(None, description=_TRACEBACK)
    output: OutputOut | None = Field(None, description="Only in GET /runs/{runId}.")
    upstreams: list[UpstreamOut] | None = Field(
        None, description="Runs that this run waits for, or has waited for; only for jobs with `after`."
    )
    task: dict[str, Any] | None = Field(
        None,
        description="Only in GET /runs/{runId}: task of a run that was started with changes.",
    )
    step: WorkflowPartOut | None = Field(
        None, description="Only in GET /runs/{runId}, for a run that a workflow started."
    )
    warnings: list[ErrorOut] | None = Field(
        None,
        description="Only for a run that was started early, with changes for a time, at an excluded time or "
        "before its upstream jobs, "
        "for a retry that does not count for its time, and for a workflow with an option that has no effect.",
    )


class CallsOut(Out):
    """Calls of one activity, task or child in a workflow."""

    name: str
    children: list[str] = Field(
        description="Functions of the children that contain the calls, the outermost first."
    )
    count: int
    error: str | None = Field(description="Error of the last call that has failed.")


class RepairOut(Out):
    """Calls of a repair, also those of children. Each list has at most 100 functions."""

    repeated_calls: list[CallsOut] = Field(description="Calls that are executed again; empty with `event`.")
    failed_calls: list[CallsOut] = Field(
        description="If a failed workflow repeats no call: the calls that `repeatFailed` would repeat."
    )
    finished_calls: list[CallsOut] = Field(
        [],
        description="Calls that have finished after the failure. If their arguments change, the repair stops, "
        "unless `repeat` or `repeatFailed` lets them run again.",
    )
    withheld_calls: list[CallsOut] = Field([], description="Calls before which the last repair has stopped.")
