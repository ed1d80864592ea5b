"""Request to start a workflow. The API checks it, and so does a client that stores it in an outbox."""

from __future__ import annotations

from typing import Any

from pydantic import Field, JsonValue

from tocsin.model.duration import Document
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.workflow_id import WorkflowId
from tocsin.workflows.options import StartOptions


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


class StartBody(StartOptions):
    """Workflow to start."""

    workflow: str = Field(
        min_length=1, max_length=255, description="`module.function`.", examples=["shop.orders.pay"]
    )
    id: WorkflowId | None = Field(
        None,
        description="Workflow ID, unique in the team: any text without a slash. Generated if omitted.",
        examples=["order-7"],
    )
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )
    signal: MessageBody | None = Field(
        None,
        description="Signal to send with the start. With `ifRunning: use`, the running workflow receives it.",
    )
    update: UpdateBody | None = Field(
        None, description="Update to send with the start; `answerId` identifies its answer."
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
