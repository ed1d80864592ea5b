"""Request to start a workflow. The API checks it, and so does a client that stores it in an outbox."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field, JsonValue

from tocsin.model.duration import Document, Seconds
from tocsin.model.job import NAME_PATTERN, JobDocument, RetryPolicy
from tocsin.model.problems import parse_job
from tocsin.model.workflow_task import CONTEXT, Context
from tocsin.workflows.options import ActivityLimit


class MessageBody(Document):
    """Signal, query or update."""

    name: str = Field(min_length=1, max_length=255, description="Name of the handler function.")
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )


class UpdateBody(MessageBody):
    """Update."""

    id: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9][A-Za-z0-9_.:-]{0,127}$",
        description="ID of the answer; generated if omitted. A workflow executes only the first update with an ID.",
    )


class StartBody(Document):
    """Workflow to start."""

    workflow: str = Field(
        min_length=1, max_length=255, description="`module.function`.", examples=["shop.orders.pay"]
    )
    id: str | None = Field(
        None,
        pattern=NAME_PATTERN,
        description="Workflow ID, unique in the namespace; generated if omitted.",
        examples=["order-7"],
    )
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )
    if_running: Literal["fail", "use", "terminate"] = Field(
        "fail",
        description="If a workflow with this ID is running: `fail`, `use` it, or `terminate` it and start a new one.",
    )
    if_ended: Literal["start", "failed", "refuse"] = Field(
        "start",
        description="If a workflow with this ID has ended: `start` a new one, only if it `failed`, or `refuse`.",
    )
    signal: MessageBody | None = Field(
        None,
        description="Signal to send with the start. With `ifRunning: use`, the running workflow receives it.",
    )
    update: UpdateBody | None = Field(
        None, description="Update to send with the start; `answerId` identifies its answer."
    )
    owner: str = Field(
        "default", min_length=1, max_length=128, description="Contact or team responsible for the workflow."
    )
    labels: dict[str, str] = Field(default_factory=dict, max_length=32, description="Labels for filtering.")
    context: Context = Field(default_factory=dict, description=CONTEXT)
    tier: Literal["critical", "default", "batch"] = Field("default", description="Priority class.")
    pool: str | None = Field(None, description="Worker pool that executes the workflow.")
    timeout_sec: Seconds | None = Field(
        None,
        description="Time limit of the whole workflow, including all attempts and waiting; it then fails.",
    )
    retry_policy: RetryPolicy | None = Field(
        None,
        description="With `maxAttempts`, a failed workflow is started again with the same arguments.",
    )
    concurrency: ActivityLimit | None = Field(
        None,
        description="Limit under which it counts from its start to its end. Without a `key`, all runs of the "
        "function share it, also children.",
    )
    delay_sec: Seconds = Field(
        0,
        ge=0,
        le=315_360_000,
        description="Time before the workflow starts, or joins the queue of its limit.",
    )


def job_of(body: StartBody, name: str) -> JobDocument:
    """Return the job of a started workflow. Raises InvalidError."""
    task = {"name": body.workflow, "args": list(body.args), "kwargs": body.kwargs, "context": body.context}
    optional: dict[str, Any] = {"pool": body.pool} if body.pool else {}
    if body.timeout_sec is not None:
        optional["timeoutSec"] = body.timeout_sec
    if body.retry_policy is not None:
        optional["retryPolicy"] = body.retry_policy.model_dump(mode="json", exclude_unset=True)
    if (limit := body.concurrency) is not None:
        optional["concurrency"] = {"key": f" {body.workflow}"} | limit.model_dump(exclude_none=True)
    return parse_job(
        {
            "name": name,
            "owner": body.owner,
            "labels": body.labels,
            "tier": body.tier,
            "task": {"workflow": task},
            **optional,
        }
    )
