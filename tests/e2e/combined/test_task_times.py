"""The scheduled time in the task of each kind: in scheduled, backfilled, manual and repeated runs."""

from __future__ import annotations

import base64
from types import SimpleNamespace
from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, MINUTE, START, Deployment
from tests.support.attempt import attempt
from tocsin.client import payloads
from tocsin.model.tasks.task import KINDS, HttpTask
from tocsin.model.tasks.time_variables import FIELDS, fill_task
from tocsin.workflows.codec import Values
from tocsin_tasks.http.request import Requests
from tocsin_tasks.http.target import target_of

EVENING = {"cron": "0 19 * * *", "timeZone": "America/New_York"}  # START is on 28 February there
DATE = "{{ nominalDate }}"


def task_with(text: str, kind: str = "workflow") -> dict[str, Any]:
    return {kind: {"name": "shop.report", "args": [text]}}


def arguments(tocsin: Deployment) -> list[str]:
    tocsin.settle()
    return [fields["args"][0] for call in tocsin.calls for fields in call.task.values()]


def test_every_kind_of_task_has_fields_with_variables() -> None:
    assert {*FIELDS, "http", "notice"} == set(KINDS)


def test_scripts_and_other_braces_stay_unchanged() -> None:
    texts = ["{{ .ID }}", "{{ attempt }}", "{{", '{{ "{{" }}']
    task = {"command": {"script": DATE, "run": [*texts, "{{{nominalDate}}}", '{{ "{{" }} nominalDate }}']}}
    filled = fill_task(task, {"nominalDate": "2027-02-28"})
    assert filled == {"command": {"script": DATE, "run": [*texts, "{2027-02-28}", DATE]}}


def test_url_has_encoded_variables() -> None:
    task = HttpTask.model_validate({"url": "https://t.example/{{ nominalDate }}?at={{ nominalLocalTime }}"})
    requests = Requests(task, attempt({}), keys=(), callback={}, secrets={})
    assert target_of(requests.first.url).path == "/2026-03-01?at=2026-03-01T12:00:00.250000%2B00:00"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["celery", "workflow"])
def test_scheduled_and_backfilled_runs_get_their_times(tocsin: Deployment, kind: str) -> None:
    tocsin.job("a", EVENING, task=task_with("{{ previousDate }} {{ nominalLocalTime }}", kind))
    tocsin.at(START)
    tocsin.backfill("a", START - 10 * DAY)  # older than the history
    assert arguments(tocsin) == [
        "2027-02-27 2027-02-28T19:00:00-05:00",
        "2027-02-17 2027-02-18T19:00:00-05:00",
    ]


@pytest.mark.slow
def test_arguments_of_a_started_workflow_stay_unchanged(tocsin: Deployment) -> None:
    tocsin.serve("order-1", "succeed")
    tocsin.request("POST", "/workflows", {"workflow": "shop.report", "id": "order-1", "args": [DATE]})
    tocsin.at(START)
    assert arguments(tocsin) == [DATE]


@pytest.mark.parametrize("kind", ["celery", "workflow"])
def test_run_fails_without_a_previous_time(tocsin: Deployment, kind: str) -> None:
    tocsin.job("a", None, task=task_with("{{ previousDate }}", kind))
    run = tocsin.on("a", "POST", "/runs", {})
    assert arguments(tocsin) == []
    assert "has no earlier time" in tocsin.request("GET", f"/runs/{run['runId']}")["error"]


def test_manual_run_takes_a_day_or_a_local_time(tocsin: Deployment) -> None:
    tocsin.job("a", EVENING, task=task_with("{{ nominalTime }}"))
    for time in ("2027-02-27", "2027-02-27T20:00"):
        tocsin.on("a", "POST", "/runs", {"nominalTime": time})
    assert arguments(tocsin) == ["2027-02-28T00:00:00Z", "2027-02-28T01:00:00Z"]


def test_manual_run_warns_if_it_replaces_a_scheduled_one(tocsin: Deployment) -> None:
    tocsin.job("a", EVENING, task=task_with(DATE))
    for time, codes in (("2027-02-27", []), ("2027-03-02T20:00", []), ("2027-03-02", ["early_run"])):
        run = tocsin.on("a", "POST", "/runs", {"nominalTime": time})
        assert [warning["code"] for warning in run.get("warnings", ())] == codes


@pytest.mark.slow
def test_retry_keeps_its_time_or_warns(tocsin: Deployment) -> None:
    tocsin.job("a", EVENING, "fail", task=task_with(DATE, "celery"))
    tocsin.at(START)
    tocsin.at(START + DAY - MINUTE)

    def retry(run_id: str, **body: Any) -> Any:
        run = tocsin.request("POST", f"/runs/{run_id}/retry", body)
        tocsin.settle()
        return run

    first = tocsin.run_id("a", START)
    kept = retry(retry(first, keepTime=True)["runId"], keepTime=True)
    assert kept["keptTime"] == "2027-03-01T00:00:00.000000Z"
    assert [warning["code"] for warning in kept["warnings"]] == ["time_not_repaired"]
    assert not retry(first, keepTime=False).get("warnings")
    assert retry(first)["warnings"][0]["code"] == "time_not_kept"
    assert arguments(tocsin) == ["2027-02-28"] * 3 + ["2027-03-01"] * 2

    batch = {"action": "retry", "runs": [first]}
    (warning,) = tocsin.request("POST", "/runs/batch", batch | {"keepTime": True})["warnings"]
    assert warning["code"] == "time_not_repaired"
    assert arguments(tocsin)[5:] == ["2027-02-28"]
    assert tocsin.request("POST", "/runs/batch", batch)["warnings"][0]["code"] == "time_not_kept"


def test_client_does_not_encrypt_a_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    codec = Values(SimpleNamespace(encode=base64.b32encode, decode=base64.b32decode))
    monkeypatch.setattr(payloads, "codec", lambda: codec)
    job = {"task": {"workflow": {"args": [DATE, "iban"], "kwargs": {"day": DATE}}}}
    for sealed in (payloads.sealed_job(job), payloads.sealed_patch(job, job)):
        assert sealed["task"]["workflow"] == {"args": [DATE, codec.seal("iban")], "kwargs": {"day": DATE}}
    with pytest.warns(UserWarning, match="not replaced inside an encrypted argument"):
        payloads.sealed_job({"task": task_with(f"iban {DATE}")})
