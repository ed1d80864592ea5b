"""Heartbeats for the tasks that a worker executes, and for those that wait in it.

A thread of the worker's main process sends them, all in one request. With the prefork pool that process executes no
task, so a task cannot delay its heartbeats. In the other pools a task can block the thread, and has no lease.
"""

from __future__ import annotations

import heapq
import threading
import time
import weakref
from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import Any

from .delayed import seconds_until
from .headers import Attempt
from .reports import REFUSED, RETRY_PAUSE, Report, send_all

_ROUND_INTERVAL = 0.25  # seconds


@dataclass(order=True)
class _HeldTask:
    due_at: float
    attempt: Attempt = field(compare=False)
    request: Any = field(
        compare=False
    )  # weak reference: the worker drops its requests when it loses the broker
    has_lease_while_waiting: bool = field(compare=False)

    def heartbeat(self) -> Report | None:
        """Return the report of the task's state; None if the worker no longer has the task."""
        from celery.worker.state import active_requests, reserved_requests

        attempt, request = self.attempt, self.request()
        if request is None or attempt.is_reported:
            return None
        if request in active_requests:
            report = attempt.state_report("running", f"started on {request.hostname}")
            return report if attempt.takes_heartbeats else None
        if request.time_start is not None and request not in reserved_requests:
            return None
        delay = max(seconds_until(request.eta.isoformat()), 0) if request.eta else 0
        note = f"received by {request.hostname}"
        return attempt.state_report("received", note, delaySec=delay, hasLease=self.has_lease_while_waiting)

    def plan_next(self, delay: float) -> None:
        """Set the time of the next heartbeat to a multiple of the interval, so that all tasks share a request."""
        facts = self.attempt.facts
        interval = max(min(facts.get("heartbeatSec", inf), facts["timeoutSec"] / 3), _ROUND_INTERVAL)
        self.due_at = ((time.monotonic() + delay) // interval + 1) * interval


class Heartbeats:
    """Tasks of a worker's main process that a run waits for."""

    def __init__(self) -> None:
        self._new_tasks: deque[_HeldTask] = deque()
        self._thread: threading.Thread | None = None

    def add(self, attempt: Attempt, request: Any, *, has_lease_while_waiting: bool) -> None:
        """Send heartbeats until the worker no longer has the request."""
        self._new_tasks.append(_HeldTask(0.0, attempt, weakref.ref(request), has_lease_while_waiting))
        if self._thread is None:
            self._thread = threading.Thread(target=self._send_forever, name="tocsin-heartbeats", daemon=True)
            self._thread.start()

    def _send_forever(self) -> None:
        tasks: list[_HeldTask] = []  # a heap
        while True:
            time.sleep(_ROUND_INTERVAL)
            due = [self._new_tasks.popleft() for _ in range(len(self._new_tasks))]
            while tasks and tasks[0].due_at <= time.monotonic():
                due.append(heapq.heappop(tasks))
            tasks_by_report = {report: task for task in due if (report := task.heartbeat())}
            send_all(tasks_by_report)
            for report, task in tasks_by_report.items():
                if report.verdict is None:
                    task.due_at = time.monotonic() + RETRY_PAUSE
                else:
                    task.plan_next(report.body.get("delaySec", 0))
                if report.verdict != REFUSED:
                    heapq.heappush(tasks, task)
