"""The documents of notifications: quiet periods in local time, and `on` in YAML 1.1."""

from __future__ import annotations

from datetime import datetime

import pytest
import yaml

from tocsin.model.job import JobDocument
from tocsin.model.tasks.notice_task import Quiet


@pytest.mark.parametrize(
    ("start", "end", "month", "quiet", "loud"),
    [
        ("22:00", "07:00", 1, ("21:00", "05:59"), ("20:59", "06:00")),
        ("22:00", "07:00", 7, ("20:00", "04:59"), ("19:59", "05:00")),
        ("12:00", "13:00", 7, ("10:00", "10:59"), ("09:59", "11:00")),
    ],
)
def test_quiet_period_is_in_local_time(
    start: str, end: str, month: int, quiet: tuple[str, ...], loud: tuple[str, ...]
) -> None:
    period = Quiet.model_validate({"from": start, "to": end, "timeZone": "Europe/Berlin"})
    for times, expected in ((quiet, True), (loud, False)):
        for time in times:
            assert period.covers(datetime.fromisoformat(f"2026-{month:02}-15T{time}:00+00:00")) is expected, (
                time
            )


def test_yaml_1_1_reads_on_as_true() -> None:
    text = "{name: x, task: {http: {url: 'http://x/'}}, notify: {to: alerts, on: [failure]}}"
    read = yaml.safe_load(text)
    assert True in read["notify"]
    assert JobDocument.model_validate(read).document()["notify"] == {"to": ["alerts"], "on": ["failure"]}
