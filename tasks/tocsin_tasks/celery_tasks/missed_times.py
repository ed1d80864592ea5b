"""Scheduled times of Celery tasks that an outage has made obsolete.

After an outage of the team's broker, `catchUp` of an entry's job decides which missed times are sent. The runs of an
outage wait in the database, so without this rule an entry that runs every second would be sent hundreds of times at
once when the broker is back.

The outage of an entry lasts from the first time that could not be sent to the last failure. Each process remembers
that for itself. Of earlier outages a process knows only a run's age: at the run's first attempt, or, for a retry, at
the start of the process. A retry's backoff is never a part of an outage.

The app's `beat_cron_starting_deadline` limits the age of the newest missed time, after any outage. No `catchUp` can
express that, because its window limits the age of the oldest one.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

import msgspec
from celery import current_app

from tocsin import clock, schedules
from tocsin.ids import RunKey
from tocsin.model.catch_up import exceeds_window, first_kept, stored_policy
from tocsin.model.policy import backoff
from tocsin.model.tasks.celery_task import cron_deadline
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.celery_tasks.current_rows import WithdrawnError

log = logging.getLogger(__name__)
# Twice the longest backoff of an entry. After a longer gap, another process has sent the task.
_MAX_FAILURE_GAP = timedelta(minutes=2)


@dataclass(frozen=True, slots=True)
class _Outage:
    start: datetime
    last_failure: datetime


class MissedTimes:
    """Scheduled times that are not sent any more. Used by several threads."""

    def __init__(self) -> None:
        self._started_at = clock.now()
        self._last_sent_at: datetime | None = None  # of any job
        self._outages: dict[UUID, _Outage] = {}  # by job
        self._dropped: dict[UUID, datetime] = {}  # earlier times of the job are not sent

    def has(self, claimed: Claimed, now: datetime) -> bool:
        """Return whether a newer time of the job is sent instead of this one.

        Raises WithdrawnError if the time is past the deadline of the current Celery app.
        """
        if not claimed.is_scheduled or claimed.job.get("schedule") is None:
            return False
        _check_deadline(claimed, now)
        key = claimed.lease.key
        if outage := self._outages.get(key.job_id):
            self._drop_missed(claimed, outage.start, outage.last_failure)
        if not self._is_dropped(key):
            unobserved_until = now if claimed.number == 1 else self._started_at - _longest_backoff(claimed)
            self._drop_missed(claimed, key.scheduled_at, unobserved_until)
        return self._is_dropped(key)

    def note_failed(self, claimed: Claimed, now: datetime) -> None:
        """Remember that the broker did not take the task."""
        key = claimed.lease.key
        start = max(key.scheduled_at, self._last_sent_at or key.scheduled_at)
        if (outage := self._outages.get(key.job_id)) and now - outage.last_failure < _MAX_FAILURE_GAP:
            start = min(start, outage.start)
        self._outages[key.job_id] = _Outage(start, now)

    def note_sent(self, claimed: Claimed, now: datetime) -> None:
        """Forget the outage: the broker takes messages again."""
        self._last_sent_at = now
        self._outages.pop(claimed.lease.key.job_id, None)

    def _is_dropped(self, key: RunKey) -> bool:
        return key.scheduled_at < self._dropped.get(key.job_id, key.scheduled_at)

    def _drop_missed(self, claimed: Claimed, start: datetime, end: datetime) -> None:
        """Apply the job's catch-up policy to an outage from `start` to `end`."""
        policy = stored_policy(msgspec.json.encode(claimed.job.get("catchUp") or {}))
        if not exceeds_window(policy, end - start):
            return
        schedule = schedules.parse(claimed.job["schedule"])
        end -= schedule.jitter  # no time is late before its jitter has passed
        if (kept := first_kept(schedule, policy, start, end)) != start:
            job = claimed.lease.key.job_id
            self._dropped[job] = max(kept or end, self._dropped.get(job, start))


def _longest_backoff(claimed: Claimed) -> timedelta:
    """Return the longest time for which a retry can have waited while the broker worked."""
    return backoff(claimed.policy, claimed.number - 1, draw=1.0)


def _check_deadline(claimed: Claimed, now: datetime) -> None:
    deadline = cron_deadline(current_app) if claimed.job["schedule"].get("cron") else None
    lateness = (now - claimed.lease.key.scheduled_at).total_seconds()
    if deadline is not None and lateness > deadline:
        log.warning("beat_deadline_passed job=%s seconds_late=%.0f", claimed.job_name, lateness)
        raise WithdrawnError(
            f"the task is {lateness:.0f} s late, and beat_cron_starting_deadline allows {deadline:.0f} s"
        )
