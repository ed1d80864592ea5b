"""Batch operations on jobs and runs: selection, counting, confirmation, and execution in chunks."""

from __future__ import annotations

from urllib.parse import parse_qs

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import job, run

RUNS = [run(f"2026-03-28T0{hour}:30:00Z", status="failed", reason="timeout") for hour in range(3)]


def listed(api: ApiStub, *names: str) -> None:
    api.answer("GET", "/jobs", 200, {"items": [job(name=name) for name in names], "nextCursor": None})


def test_chosen_jobs_are_paused_in_parts(api: ApiStub, cli: Cli) -> None:
    names = [f"job-{n}" for n in range(250)]
    listed(api, *names)
    api.answer("POST", "/jobs/batch", 200, {"done": 100, "refused": []})
    api.answer("POST", "/jobs/batch", 200, {"done": 100, "refused": []})
    refused = {
        "id": "name:job-249",
        "code": "not_found",
        "detail": "job 'job-249' not found",
        "fix": "leave it out",
    }
    api.answer("POST", "/jobs/batch", 200, {"done": 49, "refused": [refused]})
    result = cli("job", "pause", "--label", "team=billing", "--reason", "audit", "--yes", api=api)
    assert result.code == 1
    assert result.err.splitlines() == [
        "job-249: job 'job-249' not found; leave it out",
        "paused: 249 of 250 jobs",
    ]
    bodies = [request.body for request in api.sent("POST")]
    assert [name for body in bodies for name in body["jobs"]] == names
    assert {(body["action"], body["reason"]) for body in bodies} == {("pause", "audit")}


def test_reasons_of_earlier_pauses_are_shown(api: ApiStub, cli: Cli) -> None:
    reasons = {"a": "charges twice", "b": "migration", "c": "migration", "d": None}
    paused = [job(name=name, paused=True, pauseReason=reason) for name, reason in reasons.items()]
    api.answer("GET", "/jobs", 200, {"items": paused, "nextCursor": None})
    api.answer("GET", "/jobs", 200, {"items": [paused[0], job(name="e")], "nextCursor": None})
    unconfirmed = cli("job", "resume", "--label", "team=billing", api=api)
    assert (unconfirmed.code, api.sent("POST")) == (2, [])
    assert unconfirmed.err.splitlines()[:3] == [
        'paused for "migration": 2 jobs (b, c)',
        'paused for "charges twice": 1 job (a)',
        "paused without a reason: 1 job (d)",
    ]
    api.answer("POST", "/jobs/batch", 200, {"done": 1, "refused": []})
    result = cli("job", "pause", "--label", "team=billing", "--reason", "audit", "--yes", api=api)
    assert result.err == 'left out, already paused for "charges twice": 1 job (a)\npaused: 1 job\n'
    assert api.sent("POST")[0].body["jobs"] == ["e"]
    api.answer("POST", "/jobs/name:a/pause", 200, paused[0])
    assert "the new reason is not stored" in cli("job", "pause", "a", "--reason", "audit", api=api).err


@pytest.mark.parametrize(("outcome", "code"), [("succeeded", 0), ("failed", 1), ("cancelled", 1)])
def test_wait_reports_each_backfill(api: ApiStub, cli: Cli, outcome: str, code: int) -> None:
    for name, ended_as in (("a", outcome), ("b", "succeeded")):
        backfill = {
            "backfillId": name, "jobName": name, "state": "running", "again": "none", "total": 1, "succeeded": 0,
            "failed": 0, "cancelled": 0, "estimateSec": None, "outcomes": {"never": 1}, "times": [],
        }  # fmt: skip
        api.answer("POST", f"/jobs/name:{name}/backfills?dryRun=true", 200, backfill)
        api.answer("POST", f"/jobs/name:{name}/backfills", 201, backfill)
        api.answer("GET", f"/backfills/{name}", 200, backfill | {"state": "ended", ended_as: 1})
    result = cli("backfill", "start", "a", "b", "--from", "yesterday", "--wait", api=api)
    assert (result.code, result.out) == (code, "a\nb\n")
    first, second = result.err.splitlines()[-2:]
    assert f"1 {outcome}" in first
    assert second == "b ended: 1 succeeded, 0 failed"


@pytest.mark.slow
def test_batch_needs_a_confirmation_with_the_right_count(api: ApiStub, cli: Cli) -> None:
    listed(api, "a", "b")
    unconfirmed = cli("job", "delete", "--name", "*", api=api)
    assert unconfirmed.code == 2
    assert "Delete 2 jobs (a, b)?" in unconfirmed.err
    assert cli("job", "pause", "--name", "*", "--expect", "3", api=api).code == 5
    assert cli("job", "pause", api=api).code == 2
    assert cli("job", "pause", "a", "--owner", "x", api=api).code == 2
    assert api.sent("POST") == []
    api.answer("POST", "/jobs/batch", 200, {"done": 2, "refused": []})
    assert cli("job", "resume", "--name", "*", "--expect", "2", api=api).err.endswith("resumed: 2 jobs\n")
    cli("job", "pause", "a", "b", "a", api=api)
    assert api.sent("POST")[-1].body["jobs"] == ["a", "b"]


def test_failed_runs_of_a_team_are_started_again(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/runs", 200, {"items": RUNS, "nextCursor": None})
    api.answer("POST", "/runs/batch", 200, {"done": len(RUNS), "refused": []})
    assert cli("run", "retry", "--label", "team=billing", "--since", "2h", "--yes", api=api).code == 0
    query = parse_qs(api.sent("GET")[0].query)
    assert (query["label"], query["status"], len(query["from"])) == (["team=billing"], ["failed"], 1)
    assert api.sent("POST")[0].body["runs"] == [failed_run["runId"] for failed_run in RUNS]
    table = cli("run", "list", "--why", "timeout", api=api).out.splitlines()
    assert table[0].split()[:3] == ["RUN", "JOB", "STATUS"]
    assert "nightly-close" in table[1]


def test_retry_passes_its_choice_of_time_and_shows_warnings(api: ApiStub, cli: Cli) -> None:
    warning = {"pointer": "#/keepTime", "code": "time_not_kept", "detail": "another time", "fix": "keep it"}
    api.answer("POST", "/runs/batch", 200, {"done": 3, "refused": [], "warnings": [warning]})
    command = ("run", "retry", *(failed_run["runId"] for failed_run in RUNS), "--yes")
    assert "warning: another time; keep it" in cli(*command, api=api).err
    cli(*command, "--keep-time", api=api)
    assert [request.body.get("keepTime") for request in api.sent("POST")] == [None, True]


def test_workflows_of_a_filter_are_confirmed_and_changed_oldest_first(api: ApiStub, cli: Cli) -> None:
    items = [{"runId": item["runId"], "workflowId": f"order-{n}"} for n, item in enumerate(RUNS)]
    api.answer("GET", "/workflows", 200, {"items": items, "nextCursor": None})
    assert (
        "Terminate 3 workflows (order-2, order-1, order-0)?"
        in cli("workflow", "terminate", "--stuck", api=api).err
    )
    assert cli("workflow", "cancel", "--stuck", "--expect", "2", api=api).code == 5
    assert cli("workflow", "pause", api=api).code == 2
    assert cli("workflow", "pause", "order-1", "--stuck", api=api).code == 2
    assert api.sent("POST") == []
    api.answer("POST", "/workflow-actions", 200, {"done": 3, "refused": []})
    assert (
        cli("workflow", "resume", "--release", "shop-1.4", "--yes", api=api).err == "resumed: 3 workflows\n"
    )
    assert (
        parse_qs(api.sent("GET")[-1].query).items() >= {"release": ["shop-1.4"], "paused": ["true"]}.items()
    )
    assert api.sent("POST")[0].body["workflows"] == [item["runId"] for item in reversed(RUNS)]
