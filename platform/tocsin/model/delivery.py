"""State of a Celery task that a run waits for, and the effect of a worker's report on that state. Pure.

Such an attempt has two limits. Its *deadline* is for a slow task: a heartbeat after the deadline fails the run,
without a retry, since the task still runs. Its *lease* is for a dead task: when the lease expires, a tocsin worker
looks for evidence of a loss (`celery_tasks/inquiry`).

A broker delivers an unacknowledged message again when a worker dies, but also when it only loses its connection. The
second copy is discarded while the first one sends heartbeats. If the first one has no lease, it gets one then: tocsin
has used up the broker's copy, and owes the task another one when the heartbeats end.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Literal
from uuid import UUID

import msgspec
from msgspec import Struct
from msgspec.structs import replace

INQUIRY_SECONDS = 30  # maximum time of an inquiry, whatever the attempt's timeout
# `starting` asks for permission. `queued`: the worker has returned the task to the broker, as for a retry.
State = Literal["received", "starting", "running", "queued"]


class Verdict(StrEnum):
    """Response to a report."""

    ACCEPTED = "accepted"
    REFUSED = "refused"  # the run does not wait for this message
    DUPLICATE = "duplicate"  # another delivery of this message is running
    UNAVAILABLE = "unavailable"  # the report must be repeated


class Delivery(Struct, frozen=True, kw_only=True, omit_defaults=True, rename="camel"):
    """Content of the column `delivery`."""

    token: UUID | None = None  # of the message that the following seven fields describe
    state: State | None = None
    holder: str = ""
    sequence: int = 0
    has_lease: bool = False
    alive_until: datetime | None = None  # by the last heartbeat, of a running task without a lease
    is_redelivered: bool = False  # a second copy was discarded while the task had no lease
    discarded_holder: str | None = None  # of that copy, whose late heartbeats must not take the attempt over
    has_begun: bool = False  # any message of the run
    silent_since: datetime | None = None  # when the lease expired
    overtaken_token: UUID | None = None  # of a message whose probe has arrived before it

    def of_message(self, token: UUID | None) -> Delivery:
        """Return the state of the message with this token."""
        return self if self.token == token else Delivery(has_begun=self.has_begun)

    def stored(self) -> str:
        """Return the JSON for the column."""
        return msgspec.json.encode(self).decode()


def read_delivery(stored: Any) -> Delivery:
    """Return the delivery in a value of the column, which may be NULL."""
    return msgspec.convert(stored or {}, Delivery)


class Progress(Struct, frozen=True, kw_only=True):
    """State that a Celery worker reports."""

    state: State
    holder: str  # ID of one delivery of a message
    sequence: int = 0  # rises with each message that the task sends for itself
    delay: timedelta = timedelta(0)  # until a waiting task is due
    lease: timedelta  # within which the next heartbeat follows
    has_lease: bool  # False: a missing heartbeat is no sign of a loss


class AwaitedAttempt(Struct, frozen=True, kw_only=True):
    """State of an attempt. Both times are None if its lease has been reaped."""

    delivery: Delivery
    deadline: datetime | None = None
    lease_end: datetime | None = None


def decide_progress(
    attempt: AwaitedAttempt,
    token: UUID,
    report: Progress,
    now: datetime,
    timeout: timedelta,
    total_end: datetime | None,
) -> AwaitedAttempt | Verdict:
    """Return the new state of the attempt, or the verdict on a report that changes nothing.

    The report is that of a duplicate if the new state has another holder.
    """
    before = attempt.delivery.of_message(token)
    is_same_holder = report.holder == before.holder
    was_running = before.state == "running"
    is_alive = was_running and ((attempt.lease_end if before.has_lease else before.alive_until) or now) > now
    if report.sequence < before.sequence:
        return Verdict.DUPLICATE if report.state == "starting" else Verdict.ACCEPTED
    if report.holder == before.discarded_holder:
        return Verdict.DUPLICATE
    if is_alive and not is_same_holder and report.sequence == before.sequence:
        if before.has_lease or report.state != "starting":
            return Verdict.DUPLICATE
        delivery = replace(before, has_lease=True, is_redelivered=True, discarded_holder=report.holder)
        deadline = attempt.deadline or now + timeout
        return AwaitedAttempt(delivery=delivery, deadline=deadline, lease_end=before.alive_until)
    if is_same_holder and before.state == "queued" and report.state != "starting":
        return Verdict.ACCEPTED
    state = "running" if report.state == "starting" else report.state
    has_lease = report.has_lease
    if state == "received" and is_same_holder and was_running:
        # The worker's main process learns of a start later than the API.
        state = "running"
        has_lease = before.has_lease
    is_redelivered = before.is_redelivered and is_same_holder and state == "running"
    has_lease = has_lease or is_redelivered
    deadline = now + report.delay + timeout
    if (
        was_running
        and state == "running"
        and report.state != "starting"
        and report.sequence == before.sequence
    ):
        deadline = attempt.deadline or deadline
    deadline = min(deadline, total_end or deadline)
    lease_end = now + report.delay + report.lease
    if state != "running":
        lease_end = min(lease_end, deadline) if has_lease else deadline
    elif not has_lease:
        lease_end = max(lease_end, deadline)
    delivery = Delivery(
        token=token,
        state=state,
        holder=report.holder,
        sequence=report.sequence,
        has_lease=has_lease,
        alive_until=now + report.lease if state == "running" and not has_lease else None,
        is_redelivered=is_redelivered,
        discarded_holder=before.discarded_holder,
        has_begun=before.has_begun or state == "running",
    )
    return AwaitedAttempt(delivery=delivery, deadline=deadline, lease_end=lease_end)
