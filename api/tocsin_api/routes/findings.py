"""Findings of the doctor over HTTP, for operators.

An examination connects to all databases and brokers, which takes seconds if one is unreachable. It runs in a thread
of its own, at most every RENEW_SECONDS, and all requests of the process share its result.
"""

from __future__ import annotations

import threading
from datetime import datetime
from functools import lru_cache

from pydantic import Field

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.diagnosis.findings import Finding, Level
from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize

RENEW_SECONDS = 15.0
WAIT_SECONDS = 1.0  # for the first examination, and for one that replaces an outdated result


class FindingOut(Out):
    """Problem of the cluster, or a state that operators may have forgotten."""

    level: Level = Field(description="`note` for an intended state, such as maintenance.")
    code: str
    seen: str = Field(description="What was found.")
    fix: str


class FindingPage(Out):
    """Findings of the last examination."""

    items: list[FindingOut]
    checked_at: datetime | None = Field(
        description="End of the examination; null while the first one is in progress."
    )


class Examiner:
    """Examinations of one cluster, one at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_recent = threading.Event()
        self._running = False
        self._ended = float("-inf")
        self._result: tuple[list[Finding], datetime | None] = ([], None)

    def latest(self, settings: Settings) -> tuple[list[Finding], datetime | None]:
        """Return the latest findings and their time. Starts an examination if they are old."""
        with self._lock:
            if not self._running and clock.monotonic() - self._ended > RENEW_SECONDS:
                self._running = True
                if clock.monotonic() - self._ended > 2 * RENEW_SECONDS:
                    self._is_recent.clear()
                threading.Thread(target=self._run, args=(settings,), name="examiner", daemon=True).start()
        self._is_recent.wait(WAIT_SECONDS)
        return self._result

    def _run(self, settings: Settings) -> None:
        # Imported late, since few requests need kombu.
        from tocsin.diagnosis import services
        from tocsin.diagnosis.examination import examine

        try:
            self._result = list(examine(settings, services.CHECKS)), clock.now()
            self._is_recent.set()
        finally:
            with self._lock:
                self._running, self._ended = False, clock.monotonic()


@lru_cache(maxsize=4)
def _examiner(database_url: str, broker_url: str) -> Examiner:
    return Examiner()


def index(call: Call) -> ApiResponse:
    """GET /findings"""
    settings = call.settings
    findings, checked_at = _examiner(settings.database_url, settings.broker_url).latest(settings)
    items = [serialize(FindingOut, finding) for finding in findings]
    return as_json(serialize(FindingPage, items=items, checked_at=checked_at))


OPERATIONS = (
    Operation(
        "listFindings",
        "GET",
        "/findings",
        index,
        "List problems of the cluster, as `tocsin doctor` does",
        tag="server",
        response=FindingPage,
        needs=Scope.CLUSTER,
    ),
)
