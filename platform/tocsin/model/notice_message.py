"""Messages about notices: their texts, and the bodies for webhooks. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from tocsin.ids import format_job_id, run_id
from tocsin.model.cause import EXCEPTION_CLASS
from tocsin.model.escapes import without_escapes
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.model.tasks.notice_task import NAMES
from tocsin.model.template import fill, map_texts

MAX_NAMES = 20  # jobs named in a message
MAX_TEXT_BYTES = 1024  # PagerDuty's limit for a summary
MAX_TITLE_BYTES = 130
MAX_ERROR_BYTES = 300
MAX_OUTPUT_BYTES = 2500
MAX_DIGEST_CHARS = 4000  # Slack splits longer messages
_DOLLARS = re.compile(r"(?<!\$)(\$+)(\{secret:)")
_TITLES = {
    "failure": "Failed",
    "backfill": "Backfill failed",
    "upstream": "Skipped for an upstream job",
    "missed": "Scheduled time missed",
    "queue_full": "Dropped from a full queue",
    "overlap": "Skipped for a run that hangs",
    "no_worker": "Waiting without a worker",
    "stuck": "Workflow stuck",
    "output": "Output",
    "breach": "Service level missed",
    "pause": "Paused",
}
_KINDS_WITH_RUN = ("failure", "backfill", "upstream", "queue_full", "overlap", "no_worker", "stuck", "output")
LOST_TIMES = ("missed", "upstream", "queue_full", "overlap")  # kinds of events whose runs are not made up for
_CLOSE_REASONS = {
    "recovered": "recovered",
    "continued": "running again",
    "resumed": "resumed",
    "paused": "job paused",
    "deleted": "job deleted",
    "discarded": "run discarded",
    "expired": "run past retention",
    "unsubscribed": "channel removed from notify",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """State of one cause when its message is sent, with the details of its latest event."""

    key: str
    cause: str
    count: int
    action: str  # `open`, `update` or `close`; empty if there is nothing to report
    opened_at: datetime
    jobs: int  # number of jobs that are still affected; of all jobs when it has ended
    names: Sequence[str]  # of the first of these jobs, the latest event first
    job_id: UUID
    scheduled_at: datetime  # in the key of the run
    stands_for: datetime | None = None
    kind: str | None = None  # a key of _TITLES; None if the previous release has stored the event
    error: str | None = None
    is_breach: bool = False  # one of the jobs has missed its service level
    close_reasons: Mapping[str, int] = field(default_factory=dict)  # number of jobs by reason
    deferred: Sequence[str] | None = None  # the only e-mail addresses that have not received this message


def message(notice: Notice, console: str = "") -> dict[str, Any]:
    """Return the body of a message about a notice; `console` is the console's URL, if there is one."""
    title = _line(_title(notice), MAX_TITLE_BYTES)
    error = _line(notice.error or "", MAX_ERROR_BYTES)
    scheduled_at = None if notice.kind == "pause" else notice.stands_for or notice.scheduled_at
    page = f"jobs/{format_job_id(notice.job_id)}"
    if notice.kind in _KINDS_WITH_RUN:
        page = f"runs/{run_id(notice.job_id, notice.scheduled_at)}"
    url = console and console + page
    scheduled = f", scheduled for {scheduled_at:%Y-%m-%d %H:%M:%S} UTC" if scheduled_at else ""
    before_error = ". The last error was: " if notice.action == "close" else ": "
    lines = [title, f"{notice.names[0]}{scheduled}{error and before_error}{error}"]
    if len(notice.close_reasons) > 1:
        reasons = (f"{_close_text(reason)} ({jobs:,})" for reason, jobs in notice.close_reasons.items())
        lines.append(f"Reasons: {', '.join(reasons)}")
    if "continued" in notice.close_reasons and notice.kind in LOST_TIMES:
        lines.append("Times that did not run need a backfill.")
    room = MAX_TEXT_BYTES - len("\n".join([*lines, "", url]).encode())
    text = _cut("\n".join(filter(None, [*lines, _extent(notice, room), url])), MAX_TEXT_BYTES)
    if notice.kind == "output":
        lines = [title, f"{notice.names[0]}{scheduled}:", _output_text(notice.error or "")]
        text = "\n".join(filter(None, [*lines, _extent(notice, room), url]))
    return {
        "key": notice.key,
        "action": notice.action,
        "cause": notice.cause,
        "count": notice.count,
        "jobs": list(notice.names),
        "title": title,
        "text": text,
        "error": error or None,
        "scheduledAt": scheduled_at and scheduled_at.isoformat().replace("+00:00", "Z"),
        "url": url or None,
        "closeReasons": dict(notice.close_reasons),
    }


def _title(notice: Notice) -> str:
    subject = _line(notice.names[0], 64) if notice.jobs == 1 else f"{notice.jobs:,} jobs"
    if notice.action != "close":
        state = _TITLES.get(notice.kind or "", "Affected")
        state += ", service level missed" if notice.is_breach and notice.kind != "breach" else ""
    elif len(notice.close_reasons) != 1:
        state = "Closed"
    else:
        (reason,) = notice.close_reasons
        state = "Recovered" if reason == "recovered" else f"Closed, {_close_text(reason)}"
    return f"{state}: {subject}" + ("" if notice.kind == "output" else f" ({_cause_text(notice, subject)})")


def _cause_text(notice: Notice, subject: str) -> str:
    """Return the cause; for an exception its class, and its place unless that is the subject."""
    reason, _, place = notice.cause.partition(" ")
    exception = re.match(EXCEPTION_CLASS, notice.error or "")
    if reason not in (Reason.RAISED, Reason.PERMANENT) or exception is None:
        return notice.cause
    return f"raised {exception[1]}" + ("" if place in (subject, "") else f" in {place}")


def _close_text(reason: str) -> str:
    return _CLOSE_REASONS.get(reason, reason)  # a newer release may know more


def _extent(notice: Notice, room: int) -> str:
    """Return the line with the number of events, and as many names as fit into `room` bytes."""
    if notice.count <= 1 and notice.jobs == 1:
        return ""
    events = f"{notice.count:,} events since {notice.opened_at:%Y-%m-%d %H:%M} UTC"
    for shown in range(len(notice.names) if notice.jobs > 1 else 0, 0, -1):
        more = f" and {notice.jobs - shown:,} more" if notice.jobs > shown else ""
        if len(line := f"{events} in {', '.join(notice.names[:shown])}{more}") <= room:
            return line
    return events


def _line(text: str, max_bytes: int) -> str:
    """Return a user's text as one line without control characters."""
    return _cut(" ".join(_printable(text).split()), max_bytes)


def _output_text(output: str) -> str:
    return _cut(
        "\n".join(_printable(line).rstrip() for line in output.splitlines()).strip("\n"), MAX_OUTPUT_BYTES
    )


def _printable(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in without_escapes(text))


def _cut(text: str, max_bytes: int) -> str:
    encoded = text.encode()
    return text if len(encoded) <= max_bytes else encoded[: max_bytes - 3].decode(errors="ignore") + "…"


def digest(bodies: Sequence[Mapping[str, Any]], console: str = "") -> Mapping[str, Any]:
    """Return one message for Slack or e-mail in place of several; only their titles if the texts are too long."""
    if len(bodies) == 1:
        return bodies[0]
    text = "\n\n".join(body["text"] for body in bodies)
    if len(text) > MAX_DIGEST_CHARS:
        text = "\n".join([*(body["title"] for body in bodies), console]).rstrip()
    return {
        "key": bodies[0]["key"],
        "title": f"{bodies[0]['title']} and {len(bodies) - 1} more",
        "text": text,
    }


def sample_message(channel: str, console: str = "") -> dict[str, Any]:
    """Return the body that a manual run of a channel sends."""
    text = f"Test message of the channel {channel}."
    return {
        "key": "test",
        "action": "open",
        "cause": "test",
        "count": 0,
        "jobs": [],
        "title": _cut(text, MAX_TITLE_BYTES),
        "text": text,
        "error": None,
        "scheduledAt": None,
        "url": console or None,
        "closeReasons": {},
    }


def escaped_for_slack(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body without the characters that begin mentions and links in Slack."""
    escapes = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})
    return {name: map_texts(value, lambda text: text.translate(escapes)) for name, value in body.items()}


def filled(document: Any, body: Mapping[str, Any], secrets: Mapping[str, str]) -> Any:
    """Return the user's JSON document with the variables of a message and the values of secrets.

    Causes and errors are foreign texts: dollars before `{secret:` are doubled, so they refer to nothing.
    """
    values = {name: "" if value is None else str(value) for name, value in body.items() if name in NAMES}
    values["jobs"] = ", ".join(body["jobs"])
    values["event"] = "resolve" if body["action"] == "close" else "trigger"  # the words of PagerDuty
    escaped = {name: _DOLLARS.sub(r"\1\1\2", value) for name, value in values.items()}
    return map_texts(document, lambda text: fill_secrets(fill(text, escaped), secrets))
