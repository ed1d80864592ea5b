"""The worked examples of the guides to jobs are true."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

import yaml

from tests.support.paths import ROOT
from tocsin import schedules
from tocsin.model.job import JobDocument, RetryPolicy
from tocsin.model.policy import backoff, decide_catch_up

DOCS = ROOT / "docs"


def test_timeline_of_retries_is_true() -> None:
    section = (DOCS / "guides/jobs.md").read_text().partition("## Retries")[2].partition("\n## ")[0]
    policy_match = re.search(r"The job has `retryPolicy: (\{.*?\})`", section)
    assert policy_match
    policy = RetryPolicy.model_validate(yaml.safe_load(policy_match[1]))
    rows = re.findall(r"^\| (\d) \| ([\d:]+) \| ([\d:]+) \| (\d+) s \|$", section, re.MULTILINE)
    starts = re.findall(r"^\| \d \| ([\d:]+) \|", section, re.MULTILINE)
    assert len(rows) == 3
    for (attempt, _, failed, seconds), following in zip(rows, starts[1:], strict=True):
        delay = backoff(policy, int(attempt), 0.0)
        assert delay == timedelta(seconds=int(seconds))
        assert f"{datetime.strptime(failed, '%H:%M:%S') + delay:%H:%M:%S}" == following


def test_example_of_missed_times_is_true() -> None:
    section = (DOCS / "guides/jobs.md").read_text().partition("## Missed times")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(.+?)` \| ([\d:, ]*)\| ([\d:, ]*)\|$", section, re.MULTILINE)
    assert len(rows) == 4
    hourly = schedules.parse("0 * * * *")
    now = datetime.fromisoformat("2026-03-02T05:20:00+00:00")
    for policy, runs, gap in rows:
        job = {
            "name": "x",
            "task": {"http": {"url": "https://example.com"}},
            "catchUp": yaml.safe_load(policy),
        }
        catch_up = JobDocument.model_validate(job).catch_up
        due: datetime | None = now.replace(hour=2, minute=0)
        fired, dropped = [], []
        while due is not None and due <= now:
            decision = decide_catch_up(hourly, catch_up, due, now)
            fired += [decision.fire] if decision.fire else []
            if decision.gap:
                dropped += [decision.gap.first + timedelta(hours=n) for n in range(decision.gap.count)]
            due = decision.next
        assert [f"{at:%H:%M}" for at in fired] == re.findall(r"[\d:]+", runs), policy
        assert [f"{at:%H:%M}" for at in dropped] == re.findall(r"[\d:]+", gap), policy
