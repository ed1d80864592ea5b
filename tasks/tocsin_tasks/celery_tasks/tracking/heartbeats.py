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
    request: Any = field(compare=False)  # weak reference, so that a dropped request is forgotten
    consumer: Any = field(compare=False)
    connection_number: int = field(compare=False)  # of the consumer, when it received the request
    has_lease_while_waiting: bool = field(compare=False)

    def has_ended(self) -> bool:
        """Return whether the worker no longer has the task."""
        from celery.worker.state import active_requests, reserved_requests

        request = self.request()
        if request is None or self.attempt.is_reported:
            return True
        if request in active_requests:
            return not self.attempt.takes_heartbeats
        return request.time_start is not None and request not in reserved_requests

    def heartbeat(self) -> Report | None:
        """Return the report of the task's state; None unless the task runs, or is certain to run."""
        from celery.worker.state import active_requests

        attempt = self.attempt
        request = self.request()
        if request is not None and request in active_requests:
            return attempt.state_report("running", f"started on {request.hostname}")
        # A worker that loses its broker drops its waiting requests, except those that its pool has taken.
        if request is None or self.consumer.restart_count != self.connection_number:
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

    def add(self, attempt: Attempt, request: Any, consumer: Any, *, has_lease_while_waiting: bool) -> None:
        """Send heartbeats until the worker no longer has the request."""
        self._new_tasks.append(
            _HeldTask(
                0.0, attempt, weakref.ref(request), consumer, consumer.restart_count, has_lease_while_waiting
            )
        )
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
            reports = [(task, task.heartbeat()) for task in due if not task.has_ended()]
            send_all(report for _, report in reports if report)
            for task, report in reports:
                if report is None:
                    task.plan_next(0)
                elif report.verdict is None:
                    task.due_at = time.monotonic() + RETRY_PAUSE
                elif report.verdict == REFUSED:
                    continue
                else:
                    task.plan_next(report.body.get("delaySec", 0))
                heapq.heappush(tasks, task)
