"""Scheduled times of Celery tasks that an outage of the broker has made obsolete.

After an outage of the team's broker, `catchUp` of an entry's job decides which missed times are sent. The runs of an
outage wait in the database, so without this rule an entry that runs every second would be sent hundreds of times at
once when the broker is back. The outage of an entry begins with the first time that could not be sent. Each process
remembers that for itself.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from uuid import UUID

from tocsin import schedules
from tocsin.model.job import CatchUpPolicy
from tocsin.model.policy import decide_catch_up
from tocsin.store.attempts.records import Claimed


class MissedTimes:
    """Scheduled times that are not sent any more. Used by several threads."""

    def __init__(self) -> None:
        self._unsent: dict[UUID, datetime] = {}  # first time of the job that could not be sent
        self._dropped: dict[UUID, datetime] = {}  # earlier times of the job are not sent

    def has(self, claimed: Claimed, now: datetime) -> bool:
        """Return whether a newer time of the job is sent instead of this one."""
        if not claimed.is_scheduled or claimed.job.get("schedule") is None:
            return False
        job, scheduled_at = claimed.lease.key.job_id, claimed.lease.key.scheduled_at
        if job in self._dropped and scheduled_at < self._dropped[job]:
            return True
        policy = CatchUpPolicy.model_validate(claimed.job.get("catchUp") or {})
        first = min(scheduled_at, self._unsent.get(job, scheduled_at))
        if now - first <= timedelta(seconds=policy.window_sec):
            return False
        schedule = schedules.parse(claimed.job["schedule"])
        now -= schedule.jitter  # no time is late before its jitter has passed
        decision = decide_catch_up(schedule, policy, first, now)
        while decision.fire is None and decision.next is not None and decision.next <= now:
            decision = decide_catch_up(schedule, policy, decision.next, now)  # excluded days come one by one
        if decision.fire == first:
            return False
        self._unsent.pop(job, None)
        self._dropped[job] = decision.fire or now
        return scheduled_at < self._dropped[job]

    def note_failed(self, claimed: Claimed) -> None:
        """Remember that the broker did not take the task."""
        job, scheduled_at = claimed.lease.key.job_id, claimed.lease.key.scheduled_at
        self._unsent[job] = min(scheduled_at, self._unsent.get(job, scheduled_at))

    def note_sent(self, claimed: Claimed) -> None:
        """Forget the outage: the broker takes messages again."""
        self._unsent.pop(claimed.lease.key.job_id, None)
