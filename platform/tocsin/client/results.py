"""Result types of the client, except runs."""

from __future__ import annotations

from datetime import date, datetime
from typing import Any

from pydantic import ConfigDict, Field, field_validator

from tocsin.client.payloads import opened_task
from tocsin.model.responses import ErrorOut, Out


class _Result(Out):
    """Result of the API. Fields of a newer server are kept in `model_extra`, under their names in the API."""

    model_config = ConfigDict(extra="allow")


class LastRun(_Result):
    """Run of a job with the latest scheduled time."""

    run_id: str
    nominal_time: datetime
    status: str
    reason: str | None = None
    finished_at: datetime | None = None


class Job(_Result):
    """Job as stored on the server; `schedule` and `task` are described in docs/reference/api.md."""

    job_id: str
    name: str
    owner: str
    version: int
    paused: bool
    pause_reason: str | None = None
    schedule: dict[str, Any] | None = None
    task: dict[str, Any]
    labels: dict[str, str] = Field(default_factory=dict)
    created_at: datetime
    updated_at: datetime
    next_run_at: datetime | None = None
    last_run: LastRun | None = None  # only in lists of jobs
    warnings: list[ErrorOut] = Field(default_factory=list)

    _open_arguments = field_validator("task")(opened_task)


class Cause(_Result):
    """Cause of a waiting run; `blocked_by` lists the blocking runs in the format of the API."""

    code: str
    detail: str
    fix: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    blocked_by: list[dict[str, Any]] = Field(default_factory=list)


class Why(_Result):
    """Causes of a run's current status, most important first."""

    run_id: str
    status: str
    waiting: bool
    causes: list[Cause]


class Step(_Result):
    """Event that explains an answer; `ref` is the ID of a run."""

    at: datetime | None
    text: str
    ref: str | None = None


class Explanation(_Result):
    """Why a scheduled time of a job ran, ran late or did not run."""

    job_id: str
    job_name: str
    nominal_time: datetime
    code: str
    answer: str
    steps: list[Step]
    fix: str | None = None
    next_time: datetime | None = None


class Backfill(_Result):
    """Backfill, or with a dry run what it would do: then `backfill_id` is None."""

    backfill_id: str | None
    job_id: str
    job_name: str
    state: str | None
    reason: str | None = None
    total: int
    succeeded: int
    failed: int
    cancelled: int = 0
    running: int
    estimate_sec: float | None = None
    outcomes: dict[str, int] | None = None
    times: list[dict[str, Any]] | None = None


class LogLine(_Result):
    """Line of a run's output."""

    id: str
    attempt: int
    line: int
    time: str | None
    stream: str
    text: str


class StreamItem(_Result):
    """Value that a workflow or an activity has emitted. A higher `attempt` of a `run_id` replaces earlier items."""

    id: int
    at: datetime
    value: Any
    activity: str | None  # None for the code of the workflow
    run_id: str | None
    attempt: int | None
    position: str = ""  # for `stream(after=…)`; empty from servers before 0.5.0


class ListedWorkflow(_Result):
    """Workflow in a list. One that waits has the status `scheduled`; `problem` is set if it is stuck."""

    workflow_id: str
    run_id: str
    workflow: str
    status: str
    parent_id: str | None = None
    reason: str | None = None
    error: str | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None
    labels: dict[str, str]
    paused: bool = False
    waits_for: str | None = None
    wakes_at: datetime | None = None
    problem: str | None = None


class Applied(_Result):
    """Number of jobs for each result of `apply`."""

    created: int = 0
    updated: int = 0
    unchanged: int = 0
    removed: int = 0

    def __add__(self, other: Applied) -> Applied:
        return Applied(
            created=self.created + other.created,
            updated=self.updated + other.updated,
            unchanged=self.unchanged + other.unchanged,
            removed=self.removed + other.removed,
        )


class Event(_Result):
    """Change of a run's status."""

    id: str
    at: datetime
    run_id: str
    job_id: str
    job_name: str
    nominal_time: datetime
    status: str
    attempt: int
    reason: str | None = None


class ServiceLevel(_Result):
    """Statistics of a job's service level `start` or `succeed`."""

    job_id: str
    job_name: str
    owner: str
    level: str
    checked: int
    breached: int
    excused: int


class Breach(_Result):
    """Scheduled time that missed a service level; `recovered_at` is set if the run succeeded later."""

    job_id: str
    job_name: str
    owner: str
    level: str
    run_id: str
    nominal_time: datetime
    last_time: datetime
    count: int
    deadline: datetime
    detected_at: datetime
    cause: str
    recovered_at: datetime | None = None


class RunGroup(_Result):
    """Runs with the same values of the grouped fields; `error` is that of the newest run."""

    reason: str | None = None
    job_name: str | None = None
    status: str | None = None
    hour: datetime | None = None
    day: date | None = None
    count: int
    jobs: int
    job_names: list[str]
    oldest_run_id: str
    oldest_time: datetime
    newest_run_id: str
    newest_time: datetime
    error: str | None = None


class RunSummary(_Result):
    """Groups of runs, largest first. Unless `complete`, the counts are lower bounds."""

    items: list[RunGroup]
    count: int
    complete: bool

    @property
    def omitted(self) -> int:
        """Number of counted runs in the smaller groups that the server left out."""
        return self.count - sum(group.count for group in self.items)


class CalendarHour(_Result):
    """Number of upcoming and of missed scheduled times in the hour that starts at `time`."""

    time: datetime
    scheduled: int
    missed: int


class MissedTimes(_Result):
    """Scheduled times of a job that were not run; with `at_least`, `count` is a lower bound."""

    job_id: str
    job_name: str
    first_time: datetime
    last_time: datetime
    count: int
    at_least: bool


class NextTime(_Result):
    """Next scheduled time of a job."""

    job_id: str
    job_name: str
    time: datetime


class Calendar(_Result):
    """Scheduled times of all jobs of a team. Unless `complete`, the counts are lower bounds."""

    items: list[CalendarHour]
    missed: list[MissedTimes]
    next: list[NextTime]
    complete: bool


class Span(_Result):
    """Activity, child workflow or timer; `event` and `ended_by` are numbers of history events."""

    event: int
    kind: str
    name: str | None = None
    status: str
    started_at: datetime
    ended_at: datetime | None = None
    ended_by: int | None = None
    error: str | None = None
    run_id: str | None = None


class Finding(_Result):
    """Problem of the cluster, or with the level `note` an intended state."""

    level: str
    code: str
    seen: str
    fix: str


class Refused(_Result):
    """Item that could not be changed, with the reason."""

    id: str
    code: str
    detail: str
    fix: str


class Changed(_Result):
    """Number of changed items, and the items that could not be changed."""

    done: int = 0
    refused: list[Refused] = Field(default_factory=list)

    def __add__(self, other: Changed) -> Changed:
        return Changed(done=self.done + other.done, refused=self.refused + other.refused)
