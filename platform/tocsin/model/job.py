"""Job document: the one model for the body of `POST /jobs`, job files and `-o yaml`.

`JobDocument` accepts shorthands (`schedule: "0 2 * * *"`, `concurrency: skip`) and always returns the canonical form
with all defaults.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, Literal

from pydantic import (
    BeforeValidator,
    Field,
    PlainSerializer,
    ValidationError,
    ValidationInfo,
    WithJsonSchema,
    field_validator,
    model_validator,
)
from pydantic_core import InitErrorDetails, PydanticCustomError

from tocsin import schedules
from tocsin.errors import ScheduleError
from tocsin.model.celery_attempts import with_set_attempts
from tocsin.model.duration import Document, Flag, Seconds, Whole
from tocsin.model.merge import implies_queue, long_forms
from tocsin.model.notice import Notify
from tocsin.model.retry_condition import Condition
from tocsin.model.schedule_schema import SCHEDULE_SCHEMA
from tocsin.model.status import SERVER_FIELDS, CatchUp, Overlap, Tier
from tocsin.model.tasks.task import Task
from tocsin.model.workflow_id import fix_for
from tocsin.model.workflow_limits import canonical, implied_limits, lists_limits, with_limits
from tocsin.schedules.faults import faults_of


def _parse_schedule(value: Any, info: ValidationInfo) -> Any:
    if value is None or isinstance(value, schedules.Schedule):
        return value
    try:
        return schedules.parse(value, str(info.data.get("name", "")))
    except ScheduleError:
        faults = [InitErrorDetails(type=_as_error(fault), input=value) for fault in faults_of(value)]
        raise ValidationError.from_exception_data("schedule", faults) from None


def _as_error(fault: ScheduleError) -> PydanticCustomError:
    kind: Any = fault.code  # pydantic wants a literal
    return PydanticCustomError(
        kind, "{detail}", {"detail": fault.detail, "fix": fault.fix, "field": fault.field}
    )


ScheduleField = Annotated[
    schedules.Schedule,
    BeforeValidator(_parse_schedule),
    PlainSerializer(schedules.canonical, return_type=dict),
    WithJsonSchema(SCHEDULE_SCHEMA),
]


class RetryPolicy(Document):
    """Number and delay of retries: exponential backoff with a maximum."""

    max_attempts: Whole = Field(
        3, ge=1, le=100, description="Maximum number of attempts, including the first one."
    )
    initial_sec: Seconds = Field(10.0, ge=0, le=86_400, description="Backoff before the second attempt.")
    factor: float = Field(
        2.0, strict=True, ge=1, le=10, description="Factor by which each further backoff is longer."
    )
    max_sec: Seconds = Field(600.0, ge=0, le=86_400, description="Maximum backoff.")
    jitter: Literal["full", "none"] = Field(
        "full", description="`full` picks each backoff at random between 0 and its value."
    )
    total_sec: Seconds | None = Field(
        None,
        gt=0,
        le=2_592_000,
        description="Time limit for all attempts together, from the start of the first one.",
    )
    retry_on: tuple[Condition, ...] = Field(
        (),
        max_length=100,
        description="Additional failures to retry: a status (`404`, `4xx`), an exit code (`exit 75`), or a reason "
        "(`image_missing`). 408, 425, 429, 5xx and most reasons are retried by default.",
    )
    no_retry_on: tuple[Condition, ...] = Field(
        (), max_length=100, description="Failures that are not retried. The more specific condition counts."
    )

    @model_validator(mode="after")
    def _check_combination(self) -> RetryPolicy:
        if both := sorted(set(self.retry_on) & set(self.no_retry_on), key=str):
            raise PydanticCustomError(
                "retry_contradiction",
                "{condition} is in retryOn and in noRetryOn",
                {"condition": str(both[0]), "at": "noRetryOn", "fix": "keep it in one of them"},
            )
        if self.initial_sec > self.max_sec:
            raise PydanticCustomError(
                "retry_backoff",
                "the initial backoff ({first} s) is longer than the maximum ({most} s)",
                {
                    "first": f"{self.initial_sec:g}",
                    "most": f"{self.max_sec:g}",
                    "at": "max" if "max_sec" in self.model_fields_set else "initial",
                    "fix": "set max to at least initial",
                },
            )
        return self


class Concurrency(Document):
    """Overlap policy and concurrency limits of a job."""

    overlap: Overlap = Field(
        Overlap.ALLOW,
        description="`allow`, `skip`, `queue`, `queue_one` or `cancel_running`. With `max` the default is `queue`.",
    )
    max: Whole = Field(1, ge=1, le=1000, description="Maximum concurrent runs, unless `overlap` is `allow`.")
    queue_limit: Whole = Field(
        100,
        ge=1,
        le=10_000,
        description="Maximum waiting runs with `queue`; further runs are skipped. Not used with a key.",
    )
    key: str | None = Field(
        None,
        pattern=r"^([!-~]{1,200}| .{1,255})$",
        description="Jobs of a team with the same key share their limits: for example the host that they call. "
        "A space and the name of the job's workflow is the key of that function.",
        examples=["api.partner.com"],
    )
    per_minute: Whole | None = Field(
        None, ge=1, le=100_000, description="Maximum runs of the job, or of its key, that start per minute."
    )

    @property
    def needs_permit(self) -> bool:
        """Return whether runs need a permit of a concurrency limit."""
        return self.key is not None or self.per_minute is not None

    @model_validator(mode="before")
    @classmethod
    def _default_overlap(cls, value: Any) -> Any:
        """Let runs wait by default when there is a limit: `{max: 5}` allows five at a time."""
        is_limited = isinstance(value, dict) and implies_queue(value)
        return {**value, "overlap": Overlap.QUEUE.value} if is_limited else value

    @model_validator(mode="after")
    def _check_combination(self) -> Concurrency:
        if self.needs_permit and self.overlap not in (Overlap.ALLOW, Overlap.QUEUE):
            raise PydanticCustomError(
                "concurrency_key",
                "{what} makes runs wait, so overlap cannot be {overlap}",
                {
                    "what": "key" if self.key else "perMinute",
                    "overlap": str(self.overlap),
                    "at": "overlap",
                    "fix": "set overlap: queue, or remove the other option",
                },
            )
        if self.key is not None and self.overlap is Overlap.ALLOW and self.per_minute is None:
            raise PydanticCustomError(
                "concurrency_key",
                "the key has no limit",
                {"at": "key", "fix": "set overlap: queue with a max, or set perMinute"},
            )
        return self


_MAX_LEVEL_SECONDS = 604_800.0  # seconds: a week, which is shorter than the retention of runs


class CatchUpPolicy(Document):
    """Handling of scheduled times that were missed in an outage longer than the window."""

    mode: CatchUp = Field(CatchUp.LATEST, description="`all`, `latest` or `none`.")
    window_sec: Seconds = Field(
        600.0,
        ge=10,
        le=31_536_000,
        description="After shorter outages all missed runs are executed, regardless of the mode.",
    )


class ServiceLevel(Document):
    """Time limits that start at the scheduled time, plus jitter. A run that misses one is a breach."""

    start_within_sec: Seconds | None = Field(
        None, gt=0, le=_MAX_LEVEL_SECONDS, description="Time within which the run must start."
    )
    succeed_within_sec: Seconds | None = Field(
        None,
        gt=0,
        le=_MAX_LEVEL_SECONDS,
        description="Time within which the run must succeed, including all retries.",
    )

    @model_validator(mode="after")
    def _check_combination(self) -> ServiceLevel:
        start = self.start_within_sec
        succeed = self.succeed_within_sec
        if start is None and succeed is None:
            raise PydanticCustomError(
                "service_level", "the service level is empty", {"fix": "set startWithin or succeedWithin"}
            )
        if start is not None and succeed is not None and succeed < start:
            raise PydanticCustomError(
                "service_level",
                "succeedWithin is shorter than startWithin",
                {
                    "at": "succeedWithin",
                    "fix": "set succeedWithin to at least startWithin",
                },
            )
        return self

    @property
    def limits(self) -> dict[str, float]:
        """Return the seconds of each level: `start`, `succeed`."""
        limits = {"start": self.start_within_sec, "succeed": self.succeed_within_sec}
        return {level: seconds for level, seconds in limits.items() if seconds is not None}


NAME_PATTERN = r"^[A-Za-z0-9]([A-Za-z0-9._-]{0,126}[A-Za-z0-9])?$"


class After(Document):
    """Upstream jobs of the same period that a scheduled run waits for."""

    jobs: tuple[Annotated[str, Field(pattern=NAME_PATTERN)], ...] = Field(
        min_length=1, max_length=20, description="Names of jobs of the same team.", examples=[["extract"]]
    )
    when: Literal["success", "ended"] = Field(
        "success", description="`success`: their runs must have succeeded; `ended`: any outcome is accepted."
    )
    wait_sec: Seconds = Field(
        86_400.0, ge=1, le=2_592_000, description="Maximum wait; then the run is skipped."
    )

    @model_validator(mode="before")
    @classmethod
    def _names(cls, value: Any) -> Any:
        """Accept a name or a list of names instead of an object."""
        if isinstance(value, str | list | tuple):
            value = {"jobs": value}
        if isinstance(value, dict) and isinstance(value.get("jobs"), str):
            value = {**value, "jobs": [value["jobs"]]}
        return value


DEFAULT_POOL = "default"
# Begins with a letter, because a number in a queue's name is a slot.
POOL_PATTERN = r"^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$"
ID_PATTERN = re.compile(r"(job|run)_[0-9a-f]{32}.*")


_MAX_ATTEMPT_SECONDS = 86_400.0  # seconds
# Fields that are stored outside the definition and are left out of documents that do not use them, so the previous
# release can read and edit such jobs.
EXTRAS = ("after", "serviceLevel", "notify")
CHANNEL_RETRIES = {"maxAttempts": 100, "initial": "10s", "max": "30m", "total": "24h"}  # default of channels
NEED_SCHEDULE = ("after", "serviceLevel")


class _WorkflowId(str):
    """Name of a job that is exempt from NAME_PATTERN."""


def _is_named_by_workflow_id(document: dict[str, Any]) -> bool:
    """Return whether a document can be the job of a started workflow, whose name is the workflow's ID."""
    name = document.get("name")
    task = document.get("task")
    is_workflow = isinstance(task, dict) and task.get("workflow") is not None
    return is_workflow and document.get("schedule") is None and isinstance(name, str) and not fix_for(name)


class JobDocument(Document):
    """Job: its task and schedule, and the policies for retries, overlapping and missed runs."""

    api_version: Literal["tocsin/v1"] = Field("tocsin/v1", description="Version of the document.")
    kind: Literal["Job"] = Field("Job", description="Kind of the document.")
    name: str = Field(
        pattern=NAME_PATTERN,
        description="Name, unique in its namespace; cannot be changed.",
        examples=["nightly-close"],
    )
    owner: str = Field(
        "default", min_length=1, max_length=128, description="Team or person responsible for the job."
    )
    description: str = Field("", max_length=2000, description="Free text.")
    labels: dict[str, str] = Field(default_factory=dict, max_length=32, description="Labels to filter by.")
    schedule: ScheduleField | None = Field(
        None, description="When to run; without a schedule the job only runs manually."
    )
    task: Task = Field(description="What to run: exactly one kind of task.")
    timeout_sec: Seconds = Field(
        300.0,
        gt=0,
        le=315_360_000,
        description="Time limit of one attempt, at most one day. For a workflow the limit applies to all attempts "
        "together, and there is none by default.",
    )
    retry_policy: RetryPolicy = Field(default_factory=cache(RetryPolicy))
    concurrency: Concurrency = Field(default_factory=cache(Concurrency))
    catch_up: CatchUpPolicy = Field(default_factory=cache(CatchUpPolicy))
    tier: Tier = Field(Tier.DEFAULT, description="Priority class: `critical`, `default` or `batch`.")
    pool: str = Field(
        DEFAULT_POOL,
        pattern=POOL_PATTERN,
        description="Pool of workers that execute the job (`tocsin worker --pool`).",
    )
    paused: Flag = Field(False, description="Whether the schedule is paused.")
    service_level: ServiceLevel | None = Field(
        None, description="Time limits for the start and the success of scheduled runs."
    )
    notify: Notify | None = Field(
        None, description="Channels for messages about the job: a name, or `to` and `on`."
    )

    after: After | None = Field(
        None, description="Jobs whose runs of the same period must end before a scheduled run starts."
    )

    @property
    def limit_key(self) -> str | None:
        """Return the key of the concurrency limit; a space and the job's name when it is not shared."""
        return (self.concurrency.key or f" {self.name}") if self.concurrency.needs_permit else None

    @field_validator("name", mode="wrap")
    @classmethod
    def _accept_workflow_id(cls, value: Any, check: Callable[[Any], str]) -> str:
        return str(value) if isinstance(value, _WorkflowId) else check(value)

    @model_validator(mode="after")
    def _can_be_replaced(self) -> JobDocument:
        if self.concurrency.overlap is Overlap.CANCEL_RUNNING and self.task.kind == "workflow":
            raise PydanticCustomError(
                "overlap_workflow",
                "a workflow cannot be replaced by the next one, because its code decides how it ends",
                {"at": "concurrency", "fix": "set overlap: skip or queue"},
            )
        return self

    @model_validator(mode="after")
    def _has_valid_key(self) -> JobDocument:
        key = self.concurrency.key or ""
        workflow = self.task.workflow
        if key.startswith(" ") and (workflow is None or key != f" {workflow.name}"):
            raise PydanticCustomError(
                "concurrency_key",
                "the key begins with a space",
                {"at": "concurrency", "fix": "remove the space"},
            )
        return self

    @model_validator(mode="after")
    def _has_times_to_check(self) -> JobDocument:
        if self.service_level is not None and self.schedule is None:
            raise PydanticCustomError(
                "service_level",
                "serviceLevel needs a schedule",
                {"at": "serviceLevel", "fix": "add a schedule, or remove serviceLevel"},
            )
        return self

    @model_validator(mode="after")
    def _is_only_a_channel(self) -> JobDocument:
        if self.task.notice is not None:
            for name in ("notify", "schedule"):
                if getattr(self, name) is not None:
                    raise PydanticCustomError(
                        "notice_channel",
                        "a channel cannot have {name}",
                        {"name": name, "at": name, "fix": f"remove {name}"},
                    )
        return self

    @model_validator(mode="after")
    def _has_periods(self) -> JobDocument:
        upstream = set(self.after.jobs) if self.after else set()
        if upstream and self.schedule is None:
            raise PydanticCustomError(
                "after_schedule",
                "after needs a schedule",
                {"at": "after", "fix": f"write that of {sorted(upstream)[0]}, or a later one"},
            )
        if self.name in upstream:
            raise PydanticCustomError(
                "after_circle",
                "after forms a circle: {circle}",
                {"circle": f"{self.name} → {self.name}", "at": "after", "fix": "remove the job itself"},
            )
        if unknown := self.task.model.upstream_jobs() - upstream:
            name = sorted(unknown)[0]
            raise PydanticCustomError(
                "template_name",
                "the task uses the output of {name}, which is not in after",
                {"name": name, "at": "after", "fix": f"add {name} to after"},
            )
        return self

    @model_validator(mode="after")
    def _has_previous_times(self) -> JobDocument:
        repeats = self.schedule is not None and not isinstance(self.schedule, schedules.AtSchedule)
        if not repeats and self.task.model.needs_previous_time():
            raise PydanticCustomError(
                "template_name",
                "previousTime and previousDate need a schedule that repeats",
                {"at": "schedule", "fix": "add such a schedule, or remove the variable from the task"},
            )
        return self

    @model_validator(mode="after")
    def _ends_in_time(self) -> JobDocument:
        if self.timeout_sec > _MAX_ATTEMPT_SECONDS and self.task.kind != "workflow":
            raise PydanticCustomError(
                "less_than_equal", "too large", {"le": _MAX_ATTEMPT_SECONDS, "at": "timeoutSec"}
            )
        return self

    @model_validator(mode="before")
    @classmethod
    def _shorthands(cls, value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        is_response = "jobId" in value
        value = {name: part for name, part in value.items() if not (is_response and name in SERVER_FIELDS)}
        value = long_forms(value)
        if _is_named_by_workflow_id(value):
            value["name"] = _WorkflowId(value["name"])
        if isinstance(task := value.get("task"), dict) and "notice" in task and "retry_policy" not in value:
            value.setdefault("retryPolicy", CHANNEL_RETRIES)
        fields = (
            field.alias or name for name, field in cls.model_fields.items() if field.alias not in EXTRAS
        )
        is_complete = all(field in value for field in fields)
        if is_complete or lists_limits(value):
            return value
        return with_set_attempts(with_limits(value, implied_limits(value)))

    @field_validator("name")
    @classmethod
    def _no_id(cls, name: str) -> str:
        if ID_PATTERN.fullmatch(name):
            raise PydanticCustomError(
                "name_like_id",
                "the name has the form of an ID",
                {"fix": "choose a name that does not look like job_… or run_… followed by hex digits"},
            )
        return name

    @field_validator("labels")
    @classmethod
    def _short_labels(cls, labels: dict[str, str]) -> dict[str, str]:
        if any(not key or len(key) > 63 or len(text) > 255 for key, text in labels.items()):
            raise PydanticCustomError(
                "label_size",
                "a label is too long or has an empty name",
                {"fix": "use names of 1 to 63 and values of at most 255 characters"},
            )
        return labels

    def document(self) -> dict[str, Any]:
        """Return the canonical JSON form with all defaults; extras that are not used are left out."""
        document = canonical(self.model_dump(mode="json"))
        return {name: value for name, value in document.items() if value is not None or name not in EXTRAS}
