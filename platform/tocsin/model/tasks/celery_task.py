"""Task kind `celery`: a task of your own Celery app, sent by name.

The run succeeds when the broker has the message. With `completion: callback` it lasts until your Celery worker
reports how the task ended, for which its app calls `tocsin_track.track(app)`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import Any, Literal

from pydantic import AwareDatetime, Field, JsonValue, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.duration import Seconds, Whole
from tocsin.model.secret_reference import refuse_references
from tocsin.model.tasks.task_advice import no_effect, unreplaced_secrets
from tocsin.model.tasks.task_model import Example, Fields, TaskModel
from tocsin.model.workflow_limits import DEFAULTS

TASK_NAME = re.compile(r"[A-Za-z_][\w.\-]{0,254}(?<![.\-])", re.ASCII)  # in a job's shorthand `task: NAME`
_ANY_NAME = re.compile(r"(?!\s)[^\x00-\x1f\x7f]{1,255}(?<!\s)")  # Celery takes any text
_LIMIT = 262_144  # characters of args and kwargs as JSON
# Headers that are set on every message; a job cannot override them.
_RESERVED_HEADERS = frozenset({"id", "task", "root_id", "parent_id", "group", "retries", "eta", "lang"}) | {
    "tocsin-callback-url",
    "tocsin-callback-token",
    "tocsin-attempt",
    "tocsin-exact",
}

SENDING_OPTIONS = {  # options of `apply_async`, with their names in a job
    "queue": "queue",
    "exchange": "exchange",
    "routing_key": "routingKey",
    "priority": "priority",
    "time_limit": "timeLimitSec",
    "soft_time_limit": "softTimeLimitSec",
}
ROW_JOB = "beat.django-"  # prefix of the jobs that come from rows of django-celery-beat
ROW_NAME = "periodic_task_name"  # header in which django-celery-beat sends the name of the row
RUN_HEADER = "tocsin-run-id"  # set if the task ID is not the run ID
RESULT_HEADER = "tocsin-result"  # asks the team's worker to report the task's result
# JSON with the further options of a signature. The sender removes it; earlier releases would refuse another field.
OPTIONS_HEADER = "tocsin-options"
# Tasks that `track` adds to the team's app; the first one serves the canvases of 0.4.0.
ERRBACK_TASK = "tocsin.errbacks"
FAILURE_TASK = "tocsin.failure"
CHORD_TASK = "tocsin.chord"
APPLY_TASK = (
    "tocsin.apply"  # step in which a worker with the app builds the first messages of a stored signature
)
_MIN_CRON_DEADLINE = 10.0  # seconds; a shorter one would drop tasks that are sent with the usual delay
BROKER_KEY = "tocsin-broker"  # in a stored signature; earlier releases would refuse another field of the step
# In `non_retryable`, this class also stands for the exception of a task that has used up its own retries.
RETRIES_EXCEEDED = "celery.exceptions.MaxRetriesExceededError"
NOT_SENT = "not sent: "  # start of the error of a run that is too late, or whose row was just changed
NOT_TAKEN = "the broker did not take the message"
# Error of a run that the sender has cancelled by its job's catch-up policy.
MISSED_IN_OUTAGE = (
    "the broker took no messages for longer than catchUp.windowSec; a newer time is sent instead"
)
MAX_EXPIRY = 31_536_000  # seconds


def is_step_of_canvas(task: dict[str, Any]) -> bool:
    """Return whether the task of a run has the form of `canvas_execution`, and not that of a job."""
    return "app" in task.get("celery", ())


def is_of_beat(job: Fields) -> bool:
    """Return whether a job was created from an entry of celery beat."""
    return bool(job["labels"].get("source") == "beat")


def cron_deadline(app: Any) -> float | None:
    """Return the seconds after which a Celery app's overdue crontab tasks are not sent; None if there is no limit."""
    deadline = app.conf.get("beat_cron_starting_deadline")
    return None if deadline is None else max(float(deadline), _MIN_CRON_DEADLINE)


def job_of_entry(entry: str) -> str:
    """Return the job name for an entry in `beat_schedule`.

    Contains a hash if the entry's name is not valid for a job.
    """
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", entry).strip("-._")[:100] or "entry"
    if name != entry:
        name += "-" + hashlib.blake2b(entry.encode(errors="surrogatepass"), digest_size=4).hexdigest()
    return f"beat.{name}"


class CeleryTask(TaskModel):
    """Celery task, by name, with its arguments. By default the run ID is the task ID."""

    example = Example(2, "Celery task", {"name": "reports.build", "args": []})

    name: str = Field(description="Name of the task.", examples=["billing.close_day"], max_length=255)
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )
    queue: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="Queue. Default: the one that the app's routes select, otherwise `celery`.",
    )
    exchange: str | None = Field(None, max_length=255, description="Exchange, instead of that of the queue.")
    routing_key: str | None = Field(
        None, max_length=255, description="Routing key, instead of that of the queue."
    )
    priority: Whole | None = Field(None, ge=0, le=255, description="Priority of the message.")
    expires_sec: Seconds | None = Field(
        None,
        gt=0,
        le=31_536_000,
        description="Time after which a worker discards the task instead of starting it.",
    )
    expires_at: AwareDatetime | None = Field(
        None,
        description="Point in time from which a worker discards the task. Cannot be combined with `expires`.",
    )
    time_limit_sec: Seconds | None = Field(
        None, gt=0, le=31_536_000, description="Time after which a worker kills the task."
    )
    soft_time_limit_sec: Seconds | None = Field(
        None,
        gt=0,
        le=31_536_000,
        description="Time after which a worker raises SoftTimeLimitExceeded in the task.",
    )
    headers: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=64, description="Additional message headers."
    )
    completion: Literal["broker", "callback"] = Field(
        "broker",
        description="`broker`: the run succeeds when the broker has the message. `callback`: the run "
        "succeeds when the task does, as reported by your app, which calls `tocsin_track.track(app)`.",
    )
    app_entry: bool = Field(
        False,
        description="Arguments and options are read from the app's `beat_schedule`, because JSON cannot represent"
        " them.",
    )

    @model_validator(mode="after")
    def _one_expiry(self) -> CeleryTask:
        if self.expires_sec is not None and self.expires_at is not None:
            raise PydanticCustomError(
                "celery_expiry_twice",
                "expires and expiresAt are both set",
                {"at": "expiresAt", "fix": "keep one of the two"},
            )
        return self

    @field_validator("name")
    @classmethod
    def _check_name(cls, name: str) -> str:
        if not _ANY_NAME.fullmatch(name):
            raise PydanticCustomError(
                "celery_task_name",
                "{name} is not a valid task name",
                {"name": name[:80], "fix": "write the name of a Celery task such as billing.close_day"},
            )
        return name

    @field_validator("args", "kwargs")
    @classmethod
    def _check_size(cls, value: Any) -> Any:
        if len(str(value)) > _LIMIT:
            raise PydanticCustomError(
                "celery_arguments_size",
                "the arguments are longer than {limit} characters",
                {"limit": _LIMIT, "fix": "store the data and pass its key"},
            )
        refuse_references(value, "Celery messages", "let the task read the secret where it runs")
        return value

    @field_validator("headers")
    @classmethod
    def _check_reserved_headers(cls, headers: dict[str, Any]) -> dict[str, Any]:
        for name in headers:
            if name in _RESERVED_HEADERS:
                raise PydanticCustomError(
                    "celery_header_reserved",
                    "header {name} is set by tocsin",
                    {"name": name, "fix": f"remove {name}"},
                )
        refuse_references(headers, "Celery messages", "let the task read the secret where it runs")
        return headers

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterator[Problem]:
        if is_of_beat(job):  # it has the options of its entry, with Celery's meaning
            return
        if bool(task["exchange"]) != bool(task["routingKey"]):
            name, other = ("exchange", "routingKey") if task["exchange"] else ("routingKey", "exchange")
            yield no_effect(f"task/celery/{name}", "alone if the queue has a direct exchange", f"add {other}")
        route = {name: task[name] for name in ("name", "queue", "exchange", "routingKey")}
        yield from unreplaced_secrets(route, "#/task/celery", "write the value itself")
        if task["completion"] == "broker":
            condition = "on the Celery task, because the run ends when its message is sent"
            if job["concurrency"]["overlap"] != "allow":
                yield no_effect("concurrency", condition, "set completion: callback in the task")
            if job["timeoutSec"] != DEFAULTS["timeout"]:
                yield no_effect("timeoutSec", condition, "set timeLimit or completion: callback in the task")
