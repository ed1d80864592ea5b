"""Log lines: text for people, JSON for programs (`TOCSIN_LOG=json`), one line per event.

A message begins with the name of its event, followed by its fields and optionally a description:

    log.warning("lease_lost run_id=%s attempt=%d: the attempt is aborted", key, attempt)

As JSON that is `{"ts": …, "level": "warning", "event": "lease_lost", "run_id": …, "attempt": 2, "msg": …}`: the
fields are read from the template. tests/guards check that every message of tocsin has this form; messages of other
libraries have the event `<library>_log`.

A renamed event has `formerly=<old name>` in its template. As JSON it is written under both names, so that alerts on
the old one keep working.

An event that occurs more than BURST times within WINDOW seconds is suppressed until the window is over; its next line
contains how many were suppressed. Errors with a traceback are never suppressed.

Weakness: lines suppressed shortly before a process ends are not counted anywhere.
"""

from __future__ import annotations

import json
import logging
import os
import re
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from tocsin.clock import monotonic

TEXT = "%(asctime)s %(levelname)s %(name)s: %(message)s"
BURST = 100
WINDOW = 10.0  # seconds
_CONVERSION = re.compile(r"(?:\b(\w+)=)?%[-#0 +]*\d*(?:\.\d+)?([a-zA-Z%])")
EVENT = re.compile(r"[a-z][a-z0-9_]*(?= |:|$)")
_FORMERLY = re.compile(r" formerly=(\w+)")
_QUIET = ("alembic", "kazoo", "httpx", "docker", "urllib3")  # these libraries log every step
_always: dict[str, str] = {}


def configure(text: str = TEXT) -> None:
    """Log to stderr according to TOCSIN_LOG and TOCSIN_LOG_LEVEL, unless the process already has handlers."""
    chosen = os.environ.get("TOCSIN_LOG_LEVEL", "").strip().upper()
    handler = logging.StreamHandler(sys.stderr)
    as_json = os.environ.get("TOCSIN_LOG", "").strip().lower() == "json"
    handler.setFormatter(JsonFormatter() if as_json else logging.Formatter(text))
    handler.addFilter(Sampler())
    logging.basicConfig(
        handlers=[handler], level=chosen if chosen in logging.getLevelNamesMapping() else "INFO"
    )
    for name in _QUIET:
        logging.getLogger(name).setLevel(logging.WARNING)


def always(**fields: str) -> None:
    """Add these fields to all further JSON lines: the identity of this process."""
    _always.update(fields)


class JsonFormatter(logging.Formatter):
    """Formatter that writes one JSON object per line."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as JSON."""
        line: dict[str, Any] = {
            "ts": datetime.fromtimestamp(record.created, UTC)
            .isoformat(timespec="milliseconds")
            .replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "event": event_of(record),
            "logger": record.name,
            "msg": record.getMessage(),
            **_always,
            **dict(fields_of(record)),
        }
        # Set by `workflow.logger`, whose messages come from the user's code.
        if run_id := getattr(record, "run_id", None):
            line["run_id"] = run_id
        if record.exc_info and record.exc_info[0] is not None:
            line["error_type"] = record.exc_info[0].__name__
            line.setdefault("error", str(record.exc_info[1]))
            line["traceback"] = self.formatException(record.exc_info)
        lines = [line]
        if former := _FORMERLY.search(str(record.msg)):
            lines.append({**line, "event": former[1], "renamed_to": line["event"]})
        return "\n".join(json.dumps(fields, ensure_ascii=False, default=str) for fields in lines)


def event_of(record: logging.LogRecord) -> str:
    """Return the name of the event, which is the same for all messages from one place in the code."""
    match = EVENT.match(record.msg) if isinstance(record.msg, str) else None
    library = "workflow" if record.name == "tocsin.workflow" else record.name.split(".")[0]
    ours = library in ("tocsin", "beatshard") or library.startswith("tocsin_")
    return match[0] if match and ours else f"{library}_log"


def fields_of(record: logging.LogRecord) -> Iterator[tuple[str, Any]]:
    """Yield the fields in the template: `shard=%s` is the field `shard`, with its original value."""
    if not isinstance(record.msg, str) or not isinstance(record.args, tuple):
        return
    values = iter(record.args)
    for name, conversion in _CONVERSION.findall(record.msg):
        if conversion != "%":
            value = next(values, None)
            if name:
                yield name, value if isinstance(value, int | float) else str(value)


class Sampler(logging.Filter):
    """Filter that suppresses repeated messages."""

    def __init__(self) -> None:
        super().__init__()
        self._windows: dict[str, tuple[float, int]] = {}  # template → (start of its window, lines in it)

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to write the line."""
        now = monotonic()
        template = str(record.msg)
        since, count = self._windows.get(template, (now, 0))
        if now - since > WINDOW:
            suppressed = max(0, count - BURST)
            since = now
            count = 0
            if suppressed:
                record.msg = f"{template} ({suppressed} more were suppressed)"
        if len(self._windows) > 1000:  # another library generates its templates
            self._windows.clear()
        self._windows[template] = since, count + 1
        return count < BURST or record.exc_info is not None
