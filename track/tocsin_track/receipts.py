"""Reports of the tasks that wait in a worker: for their time, their rate limit or a free process.

Needs the standard library only. `tocsin_tasks.celery_tasks.receipts` is a link to this file.
"""

from __future__ import annotations

import threading
import time
import weakref
from dataclasses import dataclass
from typing import Any

from .reports import Report

_PAUSE = 1.0  # seconds between two rounds; most tasks begin earlier, and cost no request


@dataclass
class _Receipt:
    request: Any  # weak reference: the worker drops its requests when it loses the broker
    report: Report
    interval: float
    due_at: float


class Receipts:
    """Waiting tasks of a worker's main process. Each is reported again and again, so that it never counts as lost."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._receipts: dict[str, _Receipt] = {}  # by task ID; a thread runs as long as there are any
        self._is_running = False

    def add(self, request: Any, report: Report, interval: float) -> None:
        """Send the report in this interval until the task begins."""
        receipt = _Receipt(weakref.ref(request), report, interval, time.monotonic() + _PAUSE / 2)
        with self._lock:
            self._receipts[request.id] = receipt
            if not self._is_running:
                self._is_running = True
                threading.Thread(target=self._repeat, name="tocsin-receipts", daemon=True).start()

    def remove(self, task_id: str) -> None:
        """Forget a task that will not begin."""
        # Without the lock, which a pool process may have inherited while it was held.
        if receipt := self._receipts.get(task_id):
            receipt.report.is_refused = True

    def _repeat(self) -> None:
        while True:
            time.sleep(_PAUSE)
            with self._lock:
                self._receipts = {key: item for key, item in self._receipts.items() if _waits(item)}
                receipts = list(self._receipts.values())
                if not receipts:
                    self._is_running = False
                    return
            for receipt in receipts:
                if receipt.due_at <= time.monotonic() and _waits(receipt):
                    if not receipt.report.send():
                        break
                    receipt.due_at = time.monotonic() + receipt.interval


def _waits(receipt: _Receipt) -> bool:
    request = receipt.request()
    return request is not None and request.time_start is None and not receipt.report.is_refused
