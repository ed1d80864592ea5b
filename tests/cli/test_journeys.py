"""The command line against a real platform: from `status` to a resolved failure."""

from __future__ import annotations

import json
import shlex
from datetime import timedelta

import pytest

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli, Result
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tocsin.ids import parse_run_id
from tocsin.short_run_ids import short_run_id
from tocsin_cli.commands import failure

ONCE = {"retryPolicy": {"maxAttempts": 1}}


@pytest.fixture
def tocsin(shared_platform: Platform, cli: Cli):
    def call(line: str, code: int = 0) -> Result:
        result = cli(*shlex.split(line), "--server", str(shared_platform.client.base_url))
        assert result.code == code, result.err
        return result

    return call


def short(run: str) -> str:
    return short_run_id(parse_run_id(run))


@pytest.mark.slow
def test_failures_of_one_cause_are_found_and_retried(
    shared_platform: Platform, receiver: Receiver, tocsin, monkeypatch: pytest.MonkeyPatch
) -> None:
    platform = shared_platform
    job_id = platform.create("flaky", f"{receiver.url}/status/404?times=1", **ONCE)
    platform.create("denied", f"{receiver.url}/status/401", **ONCE)
    platform.worker()
    *flaky, denied = [platform.trigger(f"name:{name}") for name in ("flaky", "flaky", "flaky", "denied")]
    for run in (*flaky, denied):
        platform.wait_for_end(run)

    status = tocsin("status", 1).out
    assert "Unresolved failures: 4" in status
    assert "HTTP 404 from 127.0.0.1" in status
    report = json.loads(tocsin("status -o json", 1).out)
    assert (report["failures"]["count"], report["errors"]) == (4, {})
    cause, _ = tocsin("failure summary -o name").out.splitlines()
    assert cause in tocsin("run summary --status failed").out
    for line in (
        f"failure list flaky --cause '{cause}'",
        "run list flaky --reason http_status",
        "run list flaky --since 1h",
    ):
        assert sorted(tocsin(f"{line} -o name").out.split()) == sorted(flaky)

    details = tocsin(f"run get {short(denied)}").out
    for text in (
        "Failed, unresolved",
        "/status/401",
        f"tocsin failure retry {denied}",
        f"/ui/runs/{denied}\n",
    ):
        assert text in details
    assert tocsin(f"failure get {short(denied)}").out.splitlines()[:3] == details.splitlines()[:3]
    details = tocsin("job get flaky").out
    assert all(text in details for text in (*flaky, "at most 1 attempt\n", f"/ui/jobs/{job_id}\n"))
    assert tocsin("ui flaky").out.endswith(f"/ui/jobs/{job_id}\n")

    monkeypatch.setattr(failure, "_BATCH_SIZE", 2)
    assert '"Retry 3 runs?" needs confirmation' in tocsin(f"failure retry --cause '{cause}'", 2).err
    tocsin(f"failure retry --cause '{cause}' --expect 4", 5)
    assert json.loads(tocsin(f"failure retry --cause '{cause}' --yes -o json").out)["runs"] == 3
    for run in flaky:
        tocsin(f"run watch {short(run)}")
    assert tocsin(f"failure dismiss {short(denied)}").err == "dismissed: 1 run\n"
    assert tocsin("failure list -o name").out == ""


def test_commands_accept_short_ids(shared_platform: Platform, receiver: Receiver, tocsin) -> None:
    shared_platform.create("idle", f"{receiver.url}/ok")
    first, second, third = (shared_platform.trigger("name:idle") for _ in range(3))
    assert "\nWaiting\n" in tocsin(f"run get {short(first)}").out
    assert json.loads(tocsin(f"run why {short(first)} -o json").out)["runId"] == first
    assert tocsin(f"run cancel {short(first)} -o name").out == f"{first}\n"
    assert json.loads(tocsin(f"run cancel {short(second)} {short(third)} -o json").out)["done"] == 2
    tocsin(f"run logs {short(first)} -o json")
    assert json.loads(tocsin(f"run retry {short(first)} -o json").out)["rerunOf"] == first
    other_hash = "run_" + ("1" if short(first)[4] == "0" else "0") + short(first)[5:]
    assert "not found" in tocsin(f"run get {other_hash}", 3).err
    assert "not found" in tocsin(f"run get {short(first)} --team other", 3).err
    assert "\n  --status: " in tocsin("run list --status broken", 7).err
    assert json.loads(tocsin("job pause idle -o json").out)["paused"] is True
    assert tocsin("team audit --operation pauseJob --limit 1").out.split()[-4:] == [
        "pause",
        "job",
        "idle",
        "-",
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "code", "summary"), [("ok", 0, "3 succeeded, 0"), ("status/404", 1, "0 succeeded, 3")]
)
def test_backfill_waits_for_its_runs(
    shared_platform: Platform, receiver: Receiver, tocsin, path: str, code: int, summary: str
) -> None:
    shared_platform.create("daily", f"{receiver.url}/{path}", schedule="0 1,2,3 * * *", paused=True, **ONCE)
    shared_platform.worker()
    day = (shared_platform.now() - timedelta(days=2)).date()
    result = tocsin(f"backfill start daily --from {day} --again all --wait", code)
    assert result.err.splitlines()[-2:] == ["3 of 3 runs ended", f"ended: {summary} failed"]


@pytest.mark.slow
def test_status_reports_the_parts_that_it_could_not_check(api: ApiStub, cli: Cli) -> None:
    for path in (
        "/runs/summary",
        "/workflows",
        "/workflow-causes",
        "/breaches",
        "/maintenance",
        "/occurrences",
    ):
        api.answer("GET", path, 200, {"items": []})
    api.answer("GET", "/waits", 503, problem("shard_unavailable", "shard 0-511 is unreachable"))
    api.answer("GET", "/waits", 200, {"items": [], "count": 0})
    incomplete, complete = cli("status", api=api), cli("status", api=api)
    assert (incomplete.code, "Not checked\n  waits: shard 0-511 is unreachable" in incomplete.out) == (
        1,
        True,
    )
    assert (complete.code, complete.out.splitlines()[0]) == (
        0,
        "Team billing has nothing that needs attention",
    )


@pytest.mark.parametrize(
    ("words", "completions"),
    [("job get ni", ["nightly"]), ("run list --job ni", ["nightly"]), ("run list --status failed,sk", ["failed,skipped"]),
     ("de", ["dev", "delayed"])],
)  # fmt: skip
def test_shell_completes_values(
    words: str, completions, api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.answer("GET", "/jobs", 200, {"items": [{"name": "nightly"}], "nextCursor": None})
    environment = {
        "_TOCSIN_COMPLETE": "complete_bash",
        "COMP_WORDS": f"tocsin {words}",
        "TOCSIN_API_URL": api.url,
    }
    for name, value in {**environment, "COMP_CWORD": str(len(words.split()))}.items():
        monkeypatch.setenv(name, value)
    assert cli().out.split() == completions
