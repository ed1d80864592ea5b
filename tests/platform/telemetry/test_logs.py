"""Log lines as JSON: the event, template fields, repeated lines, and lines of other libraries."""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest

from tocsin.telemetry import logs


class Lines:
    """A logger of tocsin's whose lines are kept."""

    def __init__(self, name: str) -> None:
        self._out = io.StringIO()
        handler = logging.StreamHandler(self._out)
        handler.setFormatter(logs.JsonFormatter())
        handler.addFilter(logs.Sampler())
        self.logger = logging.getLogger(name)
        self.logger.propagate, self.logger.handlers, self.logger.level = False, [handler], logging.INFO

    def read(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self._out.getvalue().splitlines()]


@pytest.fixture
def lines() -> Iterator[Lines]:
    yield (made := Lines("tocsin.lines"))
    made.logger.handlers, made.logger.propagate = [], True


def test_fields_are_those_of_the_template(lines: Lines) -> None:
    lines.logger.warning(
        "lease_lost run_id=%s attempt=%d age_s=%.1f%%: it is cut by %s", "run_1", 2, 0.25, "us"
    )
    (line,) = lines.read()
    assert line.pop("ts").endswith("Z")
    assert line == {
        "level": "warning",
        "event": "lease_lost",
        "logger": "tocsin.lines",
        "run_id": "run_1",
        "attempt": 2,
        "age_s": 0.25,
        "msg": "lease_lost run_id=run_1 attempt=2 age_s=0.2%: it is cut by us",
    }


def test_exception_has_its_type_and_words(lines: Lines) -> None:
    try:
        raise ValueError("no such\nthing")
    except ValueError:
        lines.logger.exception("attempt_failed run_id=%s", "run_1")
    (line,) = lines.read()
    assert (line["error_type"], line["error"]) == ("ValueError", "no such\nthing")
    assert "Traceback" in line["traceback"]


def test_lines_of_other_libraries_have_an_event() -> None:
    celery_lines = Lines("celery.worker.consumer")
    celery_lines.logger.info("Connected to %s", "amqp://broker")
    celery_lines.logger.info({"not": "a text"})
    assert [line["event"] for line in celery_lines.read()] == ["celery_log", "celery_log"]


def test_repeated_lines_are_suppressed_and_counted(lines: Lines, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr(logs, "monotonic", lambda: now)
    for _ in range(logs.BURST + 7):
        lines.logger.info("message_rejected error=%s", "x")
    lines.logger.info("another_event")
    assert len(lines.read()) == logs.BURST + 1
    now += logs.WINDOW + 1
    lines.logger.info("message_rejected error=%s", "x")
    assert lines.read()[-1]["msg"] == "message_rejected error=x (7 more were suppressed)"
    lines.logger.info("message_rejected error=%s", "x")
    assert lines.read()[-1]["msg"] == "message_rejected error=x"


def test_renamed_event_is_written_under_both_names(lines: Lines) -> None:
    lines.logger.warning("broker_refused broker=%s formerly=broker_refuses", "a formerly=b")
    new, old = lines.read()
    assert new["event"] == "broker_refused"
    assert old == {**new, "event": "broker_refuses", "renamed_to": "broker_refused"}
