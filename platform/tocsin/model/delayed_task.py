"""Delayed Celery tasks: their statuses, and the response models that the server and the client share."""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum

from pydantic import Field

from tocsin.model.responses import Out


class DelayedStatus(StrEnum):
    """Status of one wait of a task."""

    WAITING = "waiting"
    SENDING = "sending"  # the broker may have the message, so the task can no longer be changed
    SENT = "sent"
    CANCELLED = "cancelled"
    EXPIRED = "expired"
    FAILED = "failed"  # the broker has refused the message, which is kept for another try
    RETURNED = "returned"  # sent before its time, to wait in a worker


class DelayedAction(StrEnum):
    """Change of waiting or failed tasks."""

    CANCEL = "cancel"
    SEND = "send"
    MOVE = "move"
    RETURN = "return"


class DelayedTask(Out):
    """Wait of a Celery task. A task that retries itself has one for each retry."""

    task_id: str
    task: str = Field(description="Name of the task.")
    queue: str
    status: DelayedStatus
    retries: int = Field(description="Number of the retry that waits; 0 for the first call.")
    args_repr: str = Field(description="Celery's `argsrepr`.")
    kwargs_repr: str = Field(description="Celery's `kwargsrepr`.")
    stamps: list[str] = Field(description="Stamps of the task, each as `name=value`.")
    due_at: datetime
    expires_at: datetime | None
    received_at: datetime = Field(description="When a node stored it.")
    ended_at: datetime | None = Field(description="When the broker confirmed or refused the message.")
    error: str | None = Field(description="Why the broker has not taken the message.")


class DelayedGroup(Out):
    """Counts of the tasks with one name that are not sent yet."""

    task: str
    waiting: int
    sending: int = Field(description="Tasks whose message the broker has not confirmed yet.")
    failed: int
    next_due_at: datetime | None = Field(
        description="Earliest time of a waiting task; in the past if it is overdue."
    )
    overdue: bool = Field(description="Whether that time has passed by more than ten seconds.")


class DelayedChange(Out):
    """Result of a change of delayed tasks."""

    count: int = Field(description="Number of changed tasks.")
    more: bool = Field(description="Whether more tasks may match than one request changes: send it again.")
    unchanged: dict[str, DelayedStatus | None] = Field(
        description="Requested task IDs that were not changed, with their latest status; null if unknown."
    )
