"""Requests that take reports to tocsin's API.

Reports share a request to `/task-reports`. If the API or a gateway refuses that request, as the API of 0.5.0 does,
each report goes to the callback URL of its run.
"""

from __future__ import annotations

import json
import logging
import time
import urllib.error
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any

from .connections import REQUEST_SECONDS, post

RETRY_PAUSE = 1.0  # seconds between two tries
ACCEPTED = "accepted"
REFUSED = "refused"
DUPLICATE = "duplicate"
MAX_BATCH_REPORTS = 1000
MAX_BATCH_BYTES = 524_288
_USUAL_BODY_LIMIT = 1_048_576  # bytes, of the API and of nginx
_MAX_RESETS = 3
_PERMISSION_SECONDS = 60.0
_BAD_TOKEN = 403
_REQUEST_ERRORS = (OSError, ValueError, HTTPException)

logger = logging.getLogger(__name__)


@dataclass(eq=False)
class Report:
    """State or outcome of one attempt, with the callback URL and the token of its run."""

    url: str
    token: str
    body: dict[str, Any]
    is_batched: bool = False
    created_at: float = field(default_factory=time.monotonic)
    resets: int = 0
    error: str = ""  # of the last request
    verdict: str | None = None  # None until the API has responded

    @property
    def api(self) -> str:
        """Base URL of the API."""
        return self.url.rpartition("/runs/")[0]

    @property
    def is_outcome(self) -> bool:
        return "status" in self.body

    def send(self) -> bool:
        """Make one try; return False if another one may succeed."""
        send_all([self])
        return self.verdict is not None

    def send_after_others(self) -> None:
        """Try for up to a minute.

        After an outage of the API, the reports that have waited in other processes get time to arrive first.
        """
        while not self.send() and time.monotonic() - self.created_at < _PERMISSION_SECONDS:
            while api_problem(self.url):
                if time.monotonic() - self.created_at > _PERMISSION_SECONDS:
                    return
                time.sleep(RETRY_PAUSE)
            time.sleep(REQUEST_SECONDS)


def api_problem(callback_url: str) -> str | None:
    """Return why the API or the database of a run takes no reports; None if they do."""
    report = Report(
        callback_url, "", {"state": "received", "note": ""}
    )  # without a token, it changes nothing
    return None if report.send() else report.error


def send_all(reports: Iterable[Report]) -> None:
    """Make one try, and set the verdicts. An API gets no further requests after its first failure."""
    reports_by_api: dict[str, list[Report]] = {}
    for report in reports:
        reports_by_api.setdefault(report.api, []).append(report)
    for reports_of_api in reports_by_api.values():
        batches = _batches(report for report in reports_of_api if report.is_batched)
        if all(map(_send_batch, batches)):
            all(_send_alone(report) for report in reports_of_api if not report.is_batched)


def _batches(reports: Iterable[Report]) -> Iterator[list[tuple[Report, bytes]]]:
    batch: list[tuple[Report, bytes]] = []
    size = 0
    for report in reports:
        name = "outcome" if report.is_outcome else "progress"
        run_id = report.url.split("/")[-2]
        item = _encode({"runId": run_id, "token": report.token, name: report.body})
        if batch and (len(batch) == MAX_BATCH_REPORTS or size + len(item) > MAX_BATCH_BYTES):
            yield batch
            batch = []
            size = 0
        batch.append((report, item))
        size += len(item)
    if batch:
        yield batch


def _send_batch(batch: Sequence[tuple[Report, bytes]]) -> bool:
    """Return whether the API has responded."""
    reports, items = zip(*batch)
    if len(items[0]) > MAX_BATCH_BYTES:  # it may be too large for the API
        return _send_alone(reports[0])
    try:
        _, content = post(f"{reports[0].api}/task-reports", b'{"reports":[%b]}' % b",".join(items), {})
        verdicts = json.loads(content)["verdicts"]
    except (*_REQUEST_ERRORS, LookupError, TypeError) as error:
        if isinstance(error, urllib.error.HTTPError) and error.code < 500 and error.code not in (408, 429):
            return all(map(_send_alone, reports))
        for report in reports:
            report.error = f"{type(error).__name__}: {error}"
        return False
    for report, verdict in zip(reports, verdicts):
        if verdict in (ACCEPTED, REFUSED, DUPLICATE):
            _conclude(report, verdict, _BAD_TOKEN if verdict == REFUSED else None)
        else:
            report.error = "the database of the run is unavailable"
    return True


def _send_alone(report: Report) -> bool:
    """Return whether the report has a verdict."""
    url = report.url
    body = report.body
    if not report.is_outcome:
        url = url.removesuffix("/complete") + "/progress"
        state = "started" if body["state"] in ("starting", "running") else "waiting"
        body = {"state": state, "note": body["note"], "delaySec": body.get("delaySec", 0)}
    data = _encode(body)
    is_too_large = False
    try:
        status, _ = post(url, data, {"Tocsin-Callback-Token": report.token})
        report.error = f"status {status}, which is not the API's response"
        report.verdict = ACCEPTED if status == 204 else None
    except urllib.error.HTTPError as error:
        report.error = f"status {error.code}"
        is_too_large = error.code == 413
        if location := error.headers.get("Location"):
            report.error += f", a redirect to {location}; if that is the API, correct TOCSIN_API_PUBLIC_URL"
        # A gateway without a route to the API responds with 404, but not with a problem document.
        is_from_api = error.headers.get_content_type() == "application/problem+json"
        if is_from_api and error.code < 500 and error.code not in (408, 413, 429):
            _conclude(report, REFUSED if error.code == _BAD_TOKEN else ACCEPTED, error.code)
    except _REQUEST_ERRORS as error:
        report.error = f"{type(error).__name__}: {error}"
        # A server may close the connection of an oversized request before its 413 can be read.
        is_reset = isinstance(getattr(error, "reason", error), (BrokenPipeError, ConnectionResetError))
        report.resets = report.resets + 1 if is_reset else 0
        is_too_large = len(data) > _USUAL_BODY_LIMIT and report.resets >= _MAX_RESETS
    if not is_too_large or body.pop("output", None) is None:
        return report.verdict is not None
    if body["status"] == "succeeded":
        message = (
            f"the task has ended, but its result of {len(data)} bytes is too large for the API: "
            "store it elsewhere and return its key"
        )
        report.body = {"status": "failed", "error": message, "retry": False}
    return _send_alone(report)


def _conclude(report: Report, verdict: str, error_status: int | None) -> None:
    report.verdict = verdict
    if error_status and report.is_outcome:
        logger.warning(
            "report_refused url=%s status=%d formerly=report_not_awaited: the run does not wait for it",
            report.url,
            error_status,
        )


def _encode(body: dict[str, Any]) -> bytes:
    return json.dumps(body, ensure_ascii=False).encode(errors="replace")
