"""Scheduled times of Celery tasks that an outage has made obsolete.

After an outage of the team's broker, `catchUp` of an entry's job decides which missed times are sent. The runs of an
outage wait in the database, so without this rule an entry that runs every second would be sent hundreds of times at
once when the broker is back. The outage of an entry begins with the first time that could not be sent. Each process
remembers that for itself.

The app's `beat_cron_starting_deadline` limits the age of the newest missed time, after any outage. No `catchUp` can
express that, because its window limits the age of the oldest one.
"""

from __future__ import annotations

import logging
from datetime import datetime
from uuid import UUID

import msgspec
from celery import current_app

from tocsin import schedules
from tocsin.model.catch_up import exceeds_window, first_kept, stored_policy
from tocsin.model.tasks.celery_task import cron_deadline
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.celery_tasks.current_rows import WithdrawnError

log = logging.getLogger(__name__)


class MissedTimes:
    """Scheduled times that are not sent any more. Used by several threads."""

    def __init__(self) -> None:
        self._unsent: dict[UUID, datetime] = {}  # first time of the job that could not be sent
        self._dropped: dict[UUID, datetime] = {}  # earlier times of the job are not sent

    def has(self, claimed: Claimed, now: datetime) -> bool:
        """Return whether a newer time of the job is sent instead of this one.

        Raises WithdrawnError if the time is past the deadline of the current Celery app.
        """
        if not claimed.is_scheduled or claimed.job.get("schedule") is None:
            return False
        _check_deadline(claimed, now)
        job = claimed.lease.key.job_id
        scheduled_at = claimed.lease.key.scheduled_at
        if job in self._dropped and scheduled_at < self._dropped[job]:
            return True
        policy = stored_policy(msgspec.json.encode(claimed.job.get("catchUp") or {}))
        first = min(scheduled_at, self._unsent.get(job, scheduled_at))
        if not exceeds_window(policy, now - first):
            return False
        schedule = schedules.parse(claimed.job["schedule"])
        now -= schedule.jitter  # no time is late before its jitter has passed
        if (kept := first_kept(schedule, policy, first, now)) == first:
            return False
        self._unsent.pop(job, None)
        self._dropped[job] = kept or now
        return scheduled_at < self._dropped[job]

    def note_failed(self, claimed: Claimed) -> None:
        """Remember that the broker did not take the task."""
        job = claimed.lease.key.job_id
        scheduled_at = claimed.lease.key.scheduled_at
        self._unsent[job] = min(scheduled_at, self._unsent.get(job, scheduled_at))

    def note_sent(self, claimed: Claimed) -> None:
        """Forget the outage: the broker takes messages again."""
        self._unsent.pop(claimed.lease.key.job_id, None)


def _check_deadline(claimed: Claimed, now: datetime) -> None:
    deadline = cron_deadline(current_app) if claimed.job["schedule"].get("cron") else None
    lateness = (now - claimed.lease.key.scheduled_at).total_seconds()
    if deadline is not None and lateness > deadline:
        log.warning("beat_deadline_passed job=%s seconds_late=%.0f", claimed.job_name, lateness)
        raise WithdrawnError(
            f"the task is {lateness:.0f} s late, and beat_cron_starting_deadline allows {deadline:.0f} s"
        )
