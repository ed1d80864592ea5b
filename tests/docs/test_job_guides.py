"""The worked examples of the guides to jobs are true."""

from __future__ import annotations

import json
import re
import runpy
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
import yaml

from tests.support.manual import blocks
from tests.support.paths import ROOT
from tocsin import PermanentError, schedules
from tocsin.client.declare import declarations
from tocsin.model.catch_up import decide_catch_up
from tocsin.model.job import JobDocument, RetryPolicy
from tocsin.model.notice_message import Notice, message
from tocsin.model.policy import backoff

DOCS = ROOT / "docs"


def test_timeline_of_retries_is_true() -> None:
    section = (DOCS / "guides/retries.md").read_text().partition("## Retries")[2].partition("\n## ")[0]
    policy_match = re.search(r"^retryPolicy: (\{.*\})$", section, re.MULTILINE)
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
    section = (DOCS / "guides/missed-times.md").read_text().partition("## Example")[2].partition("\n## ")[0]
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


def load_examples(page: str, directory: Path) -> list[dict[str, Any]]:
    """Execute each Python block of a guide as a module, and return the modules' globals."""
    modules = []
    for number, code in enumerate(blocks(DOCS / "guides" / page, "python")):
        path = directory / f"{page.removesuffix('.md')}_example_{number}.py"
        path.write_text(code)
        modules.append(runpy.run_path(str(path), run_name=path.stem))
    return modules


def test_examples_of_functions_behave_as_described(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, several, dated, waiting, failing = load_examples("functions.md", tmp_path)
    first["report"]("eu")
    output = capsys.readouterr().out
    assert f"$ tocsin run logs RUN\n{output}```" in (DOCS / "guides/functions.md").read_text()
    several["report"]("us")
    assert capsys.readouterr().out == "reporting us\n"
    monkeypatch.setenv("TOCSIN_NOMINAL_DATE", "2027-01-04")
    dated["extract"]()
    assert capsys.readouterr().out == "extracting 2027-01-04\n"
    (declaration,) = (each for each in declarations() if each.target is waiting["load"])
    document = JobDocument.model_validate_json(json.dumps(declaration.document()))
    assert document.after
    assert list(document.after.jobs) == ["extract"]
    assert document.notify
    assert list(document.notify.to) == ["billing-alerts"]
    assert failing["count_orders"]("eu") == {"orders": 12}
    with pytest.raises(PermanentError):
        failing["count_orders"]("mars")


def test_webhook_sample_is_the_real_body() -> None:
    (sample,) = map(json.loads, blocks(DOCS / "guides/notifications.md", "json"))
    scheduled_at = datetime.fromisoformat("2027-03-25T07:00:00+00:00")
    notice = Notice(
        key=sample["key"], cause="http_status pay.example.com", count=1, action="open", opened_at=scheduled_at,
        jobs=1, names=["payroll"], job_id=UUID("01a2d555-0cbc-7000-91b4-374c992845e9"), scheduled_at=scheduled_at,
        kind="failure", error="the target responded with 503, expected 2xx",
    )  # fmt: skip
    body = json.dumps(message(notice, "https://tocsin.example.com/ui/"))
    assert json.loads(re.sub(r"(run_\w{8})\w+", r"\1…", body)) == sample
