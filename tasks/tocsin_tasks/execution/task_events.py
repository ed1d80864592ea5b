"""Task events for Flower and other consumers of Celery's events, sampled under load.

Protocol: the executor's loop records the start and end of attempts; the consumer's thread sends the events twice a
second through Celery's own dispatcher. The task name is the kind (`tocsin.run.http`), the task ID is the run ID, and
`kwargs` contain job, run and attempt for searches. Either all events of an attempt are sent, or none. A worker
reports at most RUNS_A_SECOND, because Flower processes the events of all workers on one loop.

Events are only informational. They are lost if the broker is unreachable, if more than WAITING are queued, or if the
worker dies. The outcome of each run is stored in Postgres.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Any

from tocsin import clock
from tocsin.config.queues import TASK_PREFIX
from tocsin.model.status import RunStatus
from tocsin.store.attempts.records import Ending
from tocsin_tasks.execution.attempts import Attempt

logger = logging.getLogger(__name__)

RUNS_A_SECOND = 50.0
BURST = 100.0
WAITING = 2000  # most events in the queue; the oldest are dropped

TYPES = {
    RunStatus.SUCCEEDED: "task-succeeded",
    RunStatus.FAILED: "task-failed",
    RunStatus.CANCELLED: "task-revoked",
    RunStatus.SKIPPED: "task-revoked",
    RunStatus.SCHEDULED: "task-retried",
}


class TaskEvents:
    """Queue of task events. `began` and `ended` run on the executor's loop, `send` in the consumer's thread."""

    def __init__(self, rate: float = RUNS_A_SECOND, burst: float = BURST) -> None:
        self._rate = rate
        self._burst = burst
        self._budget = burst
        self._counted = clock.monotonic()
        self._start_times: dict[Attempt, float] = {}  # of reported attempts; at most one per slot
        self._waiting: deque[tuple[str, dict[str, Any]]] = deque(maxlen=WAITING)

    def began(self, attempt: Attempt) -> None:
        """Record the start of an attempt if the rate limit allows."""
        now = clock.monotonic()
        self._budget = min(self._burst, self._budget + (now - self._counted) * self._rate)
        self._counted = now
        if self._budget < 1:
            return
        self._budget -= 1
        self._start_times[attempt] = now
        claimed = attempt.claimed
        run = str(attempt.key)
        number = claimed.lease.attempt
        kwargs = {"job": claimed.job_name, "run": run, "attempt": number}
        name = f"{TASK_PREFIX}{next(iter(claimed.task), 'unknown')}"
        received = {"name": name, "args": "()", "kwargs": repr(kwargs), "retries": number - 1, "eta": None}
        self._note("task-received", run, received | {"root_id": run, "parent_id": None})
        self._note("task-started", run, {})

    def ended(self, attempt: Attempt, status: RunStatus | None) -> None:
        """Record the stored end of an attempt; `status` is None if its lease was lost."""
        start_time = self._start_times.pop(attempt, None)
        result = attempt.result
        if start_time is None or (result is not None and result.ending in (Ending.CALLBACK, Ending.POLL)):
            return  # this worker does not receive the later result of the target
        text = (result.error or str(result.reason or "")) if result else "the lease was lost"
        match status:
            case RunStatus.SUCCEEDED:
                fields = {"result": "'succeeded'", "runtime": clock.monotonic() - start_time}
            case RunStatus.CANCELLED | RunStatus.SKIPPED:
                fields = {"terminated": False, "signum": None, "expired": False}
            case _:
                fields = {"exception": text, "traceback": ""}
        if status is None or status in TYPES:
            self._note(TYPES[status] if status else "task-failed", str(attempt.key), fields)

    def _note(self, kind: str, run: str, fields: dict[str, Any]) -> None:
        self._waiting.append((kind, {"uuid": run, "timestamp": clock.now().timestamp(), **fields}))

    def send(self, dispatcher: Any) -> None:
        """Send all queued events; drop them if events are disabled or cannot be sent."""
        enabled = dispatcher is not None and dispatcher.enabled
        if enabled and dispatcher.groups and "task" not in dispatcher.groups:
            enabled = False
        try:
            while self._waiting:
                kind, fields = self._waiting.popleft()
                if enabled:
                    dispatcher.send(kind, **fields)
        except Exception as error:
            # Events have their own connection, and losing it must not stop the worker.
            logger.debug("task_events_lost error=%r formerly=events_not_sent", error)
            self._waiting.clear()
