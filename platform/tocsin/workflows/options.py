"""Options of activities and workflows: keyword arguments in code, documents in histories.

    @activity(timeout="5m", max_attempts=3)
    @workflow(on_parent_end="cancel")

A document spells them as a job file does, `{"timeoutSec": 300, "retryPolicy": {"maxAttempts": 3}}`, and the same
rules apply to both. Keyword arguments can use the spelling of a job file too.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, Literal, TypedDict

from pydantic import Field, ValidationError, field_validator, model_validator
from pydantic.alias_generators import to_camel, to_snake
from pydantic_core import PydanticCustomError

from tocsin.errors import InvalidError, Problem
from tocsin.model.duration import Document, Seconds, Whole
from tocsin.model.job import POOL_PATTERN, RetryPolicy
from tocsin.model.policy import ActivityRetryPolicy
from tocsin.model.tasks.workflow_task import CONTEXT, Context
from tocsin.model.workflow_id import WorkflowId
from tocsin.schedules.values import duration_text
from tocsin.workflows.errors import class_name
from tocsin.workflows.keywords import IfEnded, IfRunning, Tier
from tocsin.workflows.keywords import ParentEnd as ParentEnd

Duration = str | timedelta  # "90s", "5m", "1h30m"
ExceptionTypes = Sequence[type[BaseException] | str]
_MAX_ATTEMPT_SECONDS, _MAX_SECONDS = 86_400, 315_360_000  # a day, ten years
_CAMEL = re.compile(r"\b[a-z]+(?:[A-Z][a-z]+)+\b")
NOT_GIVEN: Any = ...  # None is a valid value: `heartbeat=None` switches heartbeats off
_WAIT_FOR_STOP = "Whether the code that awaits it receives a cancellation only after it has stopped."
_OF_OTHER_LIBRARIES = {
    "retries": "max_attempts",
    "max_retries": "max_attempts",
    "time_limit": "timeout",
    "non_retryable_error_types": "non_retryable",
    "dont_autoretry_for": "non_retryable",
    "cancellation_type": "wait_for_stop",
    "execution_timeout": "timeout",
    "id_reuse_policy": "if_ended",
    "parent_close_policy": "on_parent_end",
    "task_queue": "pool",
}


class ActivityLimit(Document):
    """Concurrency limit of an activity or a child, shared by all runs with the same key in a team, also of jobs."""

    key: str | None = Field(
        None,
        pattern=r"^[!-~]{1,200}$",
        description="Activities and jobs of a team with the same key share their limits. Default: the "
        "activity alone.",
    )
    max: Whole | None = Field(None, ge=1, le=1000, description="Concurrent executions.")
    per_minute: Whole | None = Field(
        None, ge=1, le=100_000, description="Executions that may start per minute."
    )

    @model_validator(mode="before")
    @classmethod
    def _refuse_number(cls, value: Any) -> Any:
        if type(value) is int:
            raise PydanticCustomError(
                "model_type", "a number is not allowed here", {"fix": f'write {{"max": {value}}}'}
            )
        return value

    @model_validator(mode="after")
    def _check_limit(self) -> ActivityLimit:
        if self.max is None and self.per_minute is None:
            raise PydanticCustomError(
                "concurrency_key", "the limit is empty", {"fix": "set max, perMinute or both"}
            )
        return self


class ActivityOptions(Document):
    """Limits and retries of an activity."""

    timeout_sec: Seconds = Field(
        60,
        gt=0,
        le=_MAX_SECONDS,
        description="Total time of one attempt; more than a day only with heartbeats.",
    )
    schedule_to_start_sec: Seconds | None = Field(
        None, gt=0, description="Longest wait for a worker; after it the activity fails without a retry."
    )
    schedule_to_close_sec: Seconds | None = Field(
        None, gt=0, description="Longest total time of all attempts and the waits between them."
    )
    heartbeat_sec: Seconds | None = Field(
        None, gt=0, description="Longest time between two heartbeats of an attempt."
    )
    retry_policy: ActivityRetryPolicy = ActivityRetryPolicy()
    non_retryable: tuple[str, ...] = Field((), description="Names of exception classes that are not retried.")
    pool: str | None = Field(
        None,
        pattern=POOL_PATTERN,
        description="Worker pool that executes it; by default that of its workflow.",
    )
    concurrency: ActivityLimit | None = Field(
        None, description="Limits for all executions of the activity, in all workflows."
    )
    wait_for_stop: bool = Field(False, description=_WAIT_FOR_STOP)
    # Excluded, because events record it separately, and earlier releases refuse unknown options.
    record_args: bool = Field(True, exclude=True, description="Whether the history contains its arguments.")

    @field_validator("non_retryable", mode="before")
    @classmethod
    def _name_classes(cls, value: Any) -> list[str]:
        names = []
        for item in value if isinstance(value, list | tuple) else [value]:
            if isinstance(item, type) and issubclass(item, BaseException):
                names.append(class_name(item))
            elif isinstance(item, str):
                names.append(item)
            else:
                context = {"item": f"{item!r:.80}", "fix": 'write [ValueError, "CardDeclined"]'}
                raise PydanticCustomError("exception_class", "{item} is not an exception class", context)
        return names


class StartOptions(Document):
    """Options of every start of a workflow: by a client, by a parent, or in a test."""

    if_running: IfRunning = Field(
        "fail",
        description="If a workflow with this ID is running: `fail`, `use` it, or `terminate` it and start a new one.",
    )
    if_ended: IfEnded = Field(
        "start",
        description="If a workflow with this ID has ended: `start` a new one, only if it `failed`, or `refuse`.",
    )
    owner: str = Field(
        "default", min_length=1, max_length=128, description="Contact or team responsible for the workflow."
    )
    labels: dict[str, str] = Field(default_factory=dict, max_length=32, description="Labels for filtering.")
    context: Context = Field(default_factory=dict, description=CONTEXT)
    tier: Tier = Field("default", description="Priority class.")
    pool: str | None = Field(
        None, pattern=POOL_PATTERN, description="Worker pool that executes the workflow and its activities."
    )
    timeout_sec: Seconds | None = Field(
        None,
        gt=0,
        le=_MAX_SECONDS,
        description="Time limit of the whole workflow, including all attempts and waiting; it then fails.",
    )
    retry_policy: RetryPolicy | None = Field(
        None,
        description="With `maxAttempts`, a failed workflow is started again with the same arguments.",
    )
    concurrency: ActivityLimit | None = Field(
        None,
        description="Limit under which it counts from its start to its end. Without a `key`, all runs of the "
        "function share it.",
    )
    delay_sec: Seconds = Field(
        0,
        ge=0,
        le=_MAX_SECONDS,
        description="Time before the workflow starts, or joins the queue of its limit.",
    )

    @field_validator("pool", mode="before")
    @classmethod
    def _accept_empty_pool(cls, value: Any) -> Any:
        return None if value == "" else value

    @property
    def has_id_rules(self) -> bool:
        """Whether `if_running` or `if_ended` is set."""
        return not self.model_fields_set.isdisjoint(("if_running", "if_ended"))

    @property
    def has_attempts(self) -> bool:
        """Whether the retry policy applies, which it does only with a number of attempts."""
        return self.retry_policy is not None and "max_attempts" in self.retry_policy.model_fields_set

    def start_fields(self) -> dict[str, Any]:
        """Return the options that are set, as fields of POST /workflows."""
        names = StartOptions.model_fields.keys() & self.model_fields_set
        fields = self.model_dump(mode="json", include=names, exclude_unset=True) if names else {}
        return {name: value for name, value in fields.items() if value is not None}


class WorkflowOptions(StartOptions):
    """Options of a workflow's object: those of its starts, its relation to a parent, and its trusted modules."""

    workflow_id: WorkflowId | None = Field(None, description="ID in the team, as a client gives it.")
    id: WorkflowId | None = Field(
        None,
        description="ID as a child, added to that of its parent: `order-7/ship`. By default a number: `order-7/3`.",
    )
    on_parent_end: ParentEnd = Field(
        "terminate", description="What happens to the child if its parent ends first."
    )
    wait_for_stop: bool = Field(False, description=_WAIT_FOR_STOP)
    trusted: tuple[str, ...] = Field(
        (), description="Modules whose code it may call although the check reports them as unsafe."
    )

    def start_fields(self) -> dict[str, Any]:
        """Return the options that are set, as fields of POST /workflows."""
        return super().start_fields() | ({"id": self.workflow_id} if self.workflow_id else {})


class RetryOptions(TypedDict, total=False):
    """Keys of `retry_policy`; a job's `retryPolicy` has the same."""

    initial: Duration
    factor: float
    max: Duration
    total: Duration
    jitter: Literal["full", "none"]
    retry_on: Sequence[str | int]
    no_retry_on: Sequence[str | int]


Retries = RetryOptions | RetryPolicy | Mapping[str, Any]


class ConcurrencyOptions(TypedDict, total=False):
    """Keys of `concurrency`. Runs with the same `key` in a team share the limits."""

    key: str
    max: int
    per_minute: int


Concurrency = ConcurrencyOptions | ActivityLimit | Mapping[str, Any]


class JobFileActivityOptions(TypedDict, total=False):
    """Options of an activity as a job file spells them."""

    timeoutSec: float
    timeout_sec: float
    heartbeatSec: float | None
    heartbeat_sec: float | None
    scheduleToStart: Duration | None
    scheduleToStartSec: float | None
    schedule_to_start_sec: float | None
    scheduleToClose: Duration | None
    scheduleToCloseSec: float | None
    schedule_to_close_sec: float | None
    retryPolicy: Retries
    recordArgs: bool
    waitForStop: bool


class OptionError(InvalidError, ValueError):
    """Unknown option of an activity or workflow, or an invalid value."""


def given(**options: Any) -> dict[str, Any]:
    """Return the options that have a value."""
    return {name: value for name, value in options.items() if value is not NOT_GIVEN}


def changed[Options: (ActivityOptions, WorkflowOptions)](
    base: Options, options: Mapping[str, Any], target: str
) -> Options:
    """Return `base` with some options changed. `target` names the function in errors. Raises OptionError."""
    document = to_document(options, type(base), target)
    # As in a client, None stands for the default.
    defaults: dict[str, Any] = _pop_nulls(document) if isinstance(base, WorkflowOptions) else {}
    try:
        checked = type(base).model_validate(document)
    except ValidationError as error:
        from tocsin.model.problems import problems_of

        problems = problems_of(error, type(base), document)
        raise OptionError([_in_keywords(problem, options, target) for problem in problems]) from None
    changes = {name: getattr(checked, name) for name in checked.model_fields_set}
    if base.retry_policy is not None and "retry_policy" in changes:
        changes["retry_policy"] = _merge_policies(base.retry_policy, changes["retry_policy"])
    result = base.model_copy(update=changes | defaults)
    result.model_fields_set.difference_update(defaults)
    if isinstance(result, ActivityOptions) and result.heartbeat_sec is None:
        refuse_long_attempt(
            result, target, 'add a heartbeat, such as heartbeat="5m", which detects a hanging attempt'
        )
    return result


def _pop_nulls(document: dict[str, Any]) -> dict[str, Any]:
    """Remove the options of a workflow whose value is None, and return their defaults."""
    defaults: dict[str, Any] = {}
    for key in [key for key, value in document.items() if value is None]:
        for name in WorkflowOptions.model_fields.keys() & {to_snake(key), f"{to_snake(key)}_sec"}:
            defaults[name] = WorkflowOptions.model_fields[name].get_default(call_default_factory=True)
            del document[key]
    return defaults


def refuse_long_attempt(options: ActivityOptions, target: str, fix: str) -> None:
    """Raise OptionError for a timeout of more than a day."""
    if options.timeout_sec > _MAX_ATTEMPT_SECONDS:
        detail = "an attempt without heartbeats can last at most 24h"
        raise OptionError(
            [Problem(pointer=f"{target}, option timeout", code="less_than_equal", detail=detail, fix=fix)]
        )


def _merge_policies(base: RetryPolicy, override: RetryPolicy) -> RetryPolicy:
    """Return `base` with the fields that `override` sets; inherited values that contradict them are adjusted."""
    changes = {name: getattr(override, name) for name in override.model_fields_set}
    if (initial := changes.get("initial_sec", base.initial_sec)) > (
        longest := changes.get("max_sec", base.max_sec)
    ):
        changes = {"initial_sec": longest, "max_sec": initial} | changes
    for name, opposite in (("retry_on", override.no_retry_on), ("no_retry_on", override.retry_on)):
        if opposite and (inherited := getattr(base, name)):
            changes.setdefault(name, tuple(item for item in inherited if item not in opposite))
    return base.model_copy(update=changes)


def to_document(
    options: Mapping[str, Any], model: type[Document] = ActivityOptions, target: str = "options"
) -> dict[str, Any]:
    """Convert keyword arguments to the spelling of a job file. Values are not checked. Raises OptionError."""
    valid_names = _keywords(model)
    document: dict[str, Any] = {}
    for name, value in options.items():
        if (key := to_camel(name)) not in map(to_camel, valid_names):
            raise OptionError([_unknown(name, valid_names, target)])
        if key in document:
            raise OptionError([_given_twice(name, target)])
        document[key] = _plain(value)
    attempts = {"maxAttempts": document.pop("maxAttempts")} if "maxAttempts" in document else {}
    policy = document.get("retryPolicy", {})
    if attempts and isinstance(policy, dict):  # otherwise the policy itself is refused
        if "maxAttempts" in policy:
            raise OptionError([_given_twice("max_attempts", target)])
        document["retryPolicy"] = policy | attempts
    return document


def _keywords(model: type[Document]) -> list[str]:
    """Return the names of keyword arguments, those in the signatures first."""
    names = [name.removesuffix("_sec") for name in model.model_fields]
    return [*names, "max_attempts", *(name for name in model.model_fields if name.endswith("_sec"))]


def _plain(value: Any) -> Any:
    """Return a value in the form that a document uses."""
    if isinstance(value, timedelta):
        return duration_text(value)
    if isinstance(value, RetryPolicy | ActivityLimit):
        return value.model_dump(exclude_unset=True)
    if isinstance(value, Mapping):
        return {to_camel(str(key)): _plain(item) for key, item in value.items()}
    return value


def _given_twice(name: str, target: str) -> Problem:
    return Problem(
        pointer=target, code="twice", detail=f"option {name!r} is given twice", fix="keep one of them"
    )


def _unknown(name: str, valid_names: Iterable[str], target: str) -> Problem:
    short = [option for option in valid_names if not option.endswith("_sec")]
    near = _OF_OTHER_LIBRARIES.get(name) or next(iter(difflib.get_close_matches(name, short, n=1)), None)
    return Problem(
        pointer=target,
        code="unknown_field",
        detail=f"unknown option {name!r}",
        fix=f"write {near}" if near in short else f"the options are {', '.join(short)}",
    )


def _in_keywords(problem: Problem, options: Mapping[str, Any], target: str) -> Problem:
    """Convert a problem's field to the keyword argument, in the caller's spelling."""
    path = problem.pointer.removeprefix("#/").split("/")
    if path == ["retryPolicy", "maxAttempts"] and "max_attempts" in options:
        path = ["max_attempts"]
    keyword = next((name for name in options if to_camel(name) == path[0]), path[0])
    if "_" in keyword:
        detail = problem.detail.replace(path[-1], to_snake(path[-1]))
        problem = replace(problem, detail=detail, fix=_CAMEL.sub(_snake, problem.fix))
        path = [to_snake(part) for part in path]
    return replace(problem, pointer=f"{target}, option {'.'.join([keyword, *path[1:]])}")


def _snake(word: re.Match[str]) -> str:
    return to_snake(word[0])
