"""Exported jobs apply without changes; output of checks on GitHub."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import job
from tests.support.paths import ROOT
from tocsin.model.job import JobDocument

TASKS: list[dict[str, Any]] = [
    {
        "http": {
            "url": "https://x.example/",
            "json": {"a": None, "$b": "${env:HOME}"},
            "headers": {"X": "1e3"},
        }
    },
    {"celery": {"name": "shop.pay", "args": ["yes", 1.5], "expiresSec": 60}},
    {"docker": {"image": "busybox", "command": ["sh", "-c", "echo '010'"]}},
]


def on_server(name: str, task: dict[str, Any], **more: Any) -> dict[str, Any]:
    document = JobDocument.model_validate({"name": name, "task": task, **more}).document()
    return job() | document


@pytest.mark.slow
@pytest.mark.parametrize("task", TASKS, ids=["http", "celery", "docker"])
def test_exported_job_is_the_same_when_it_is_read_again(
    api: ApiStub, cli: Cli, tmp_path: Path, task: dict[str, Any]
) -> None:
    more = {
        "schedule": {"cron": "30 2 * * 1-5", "timeZone": "Europe/Berlin"},
        "timeout": "90s",
        "retryPolicy": {"maxAttempts": 7},
    }
    there = on_server(
        "nightly", task, labels={"team": "billing", "tocsin.set": "s", "tocsin.applied": "7"}, **more
    )
    api.answer("GET", "/jobs", 200, {"items": [there], "nextCursor": None})
    api.answer("GET", "/jobs/name:nightly", 200, there)
    assert cli("export", str(tmp_path), "--set", "s", api=api).code == 0
    (file,) = tmp_path.iterdir()
    assert "tocsin.set" not in file.read_text()
    assert len(file.read_text().splitlines()) < 25, "no defaults"
    result = cli("diff", str(tmp_path), "--set", "s", api=api)
    assert (result.code, result.err) == (0, "0 to create, 0 to update, 1 unchanged\n")
    assert cli("export", str(tmp_path), "--set", "s", api=api).code == 0, "the same again"
    file.write_text("name: nightly\n")
    assert cli("export", str(tmp_path), "--set", "s", api=api).code == 2
    assert file.read_text() == "name: nightly\n"


def test_file_at_the_path_of_the_directory_is_reported(api: ApiStub, cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "plain.yaml"
    file.write_text("mine\n")
    api.answer("GET", "/jobs", 200, {"items": [], "nextCursor": None})
    for path in (file, file / "below", Path("/proc/nope")):
        result = cli("export", str(path), api=api)
        assert result.code == 2, result.err
        assert "cannot create the directory" in result.err
    assert file.read_text() == "mine\n"


def test_later_changes_on_the_server_are_reported(api: ApiStub, cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "jobs.tocsin.yaml"
    file.write_text("name: nightly\ntask: {http: {url: https://x.example/}}\ntimeout: 20m\n")
    task = {"http": {"url": "https://x.example/"}}
    changed = on_server("nightly", task, timeout="1h", labels={"tocsin.set": "s", "tocsin.applied": "6"})
    gone = on_server("old_one", task, labels={"tocsin.set": "s"})
    api.answer("GET", "/jobs", 200, {"items": [changed, gone], "nextCursor": None})
    result = cli("diff", str(file), "--set", "s", "--markdown", api=api)
    assert result.code == 1
    assert result.out.splitlines() == [
        "### tocsin: 0 to create, 1 to update, 1 to delete, 0 unchanged; 1 changed on the server since the last apply",
        "",
        "| | Job | |",
        "|---|---|---|",
        "| `~` | nightly (changed on the server since the last apply) | timeoutSec: 3600 → 1200 |",
        "| `-` | old\\_one |  |",
    ]
    api.answer("POST", "/jobs/apply", 200, {})
    assert cli("apply", str(file), "--set", "s", "--yes", api=api).code == 0
    (request,) = api.sent("POST")
    assert [request.body] == [tried.body for tried in api.tried], "the deletion is validated too"
    assert (request.body["remove"], [*request.body["jobIds"]]) == (["old_one"], ["nightly", "old_one"])
    sent = request.body["jobs"][0]["job"]
    assert sent["timeoutSec"] == 1200

    # The job as applied, and paused since then: pausing does not count as a change of the job.
    applied = on_server("nightly", task, timeout="20m", paused=True, labels=sent["labels"])
    api.answer("GET", "/jobs", 200, {"items": [applied], "nextCursor": None})
    cli("diff", str(file), "--set", "s", api=api)  # consumes the previous response
    file.write_text(file.read_text().replace("20m", "30m"))
    later = cli("diff", str(file), "--set", "s", api=api)
    assert later.out.splitlines()[0] == "~ nightly"


def test_job_belongs_to_one_set(api: ApiStub, cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "jobs.tocsin.yaml"
    file.write_text("name: nightly\ntask: {http: {url: https://x.example/}}\n")
    there = on_server("nightly", {"http": {"url": "https://x.example/"}}, labels={"tocsin.set": "red"})
    api.answer("GET", "/jobs", 200, {"items": [], "nextCursor": None})
    api.answer("GET", "/jobs/name:nightly", 200, there)
    api.answer("POST", "/jobs/apply", 200, {})
    assert cli("diff", str(file), api=api).code == 0, "without a set it stays in its own"
    refused = cli("apply", str(file), "--set", "blue", "--yes", api=api)
    assert refused.code == 5
    assert "nightly belongs to the set red" in refused.err
    assert api.sent("POST") == []
    assert cli("apply", str(file), "--set", "blue", "--take-over", "--yes", api=api).code == 0
    assert api.sent("POST")[0].body["jobs"][0]["job"]["labels"]["tocsin.set"] == "blue"


def test_findings_are_shown_at_their_lines(cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "jobs.tocsin.yaml"
    file.write_text("name: nightly\nschedule: 61 * * * *\ntask: {http: {url: https://x.example/}}\n")
    result = cli("lint", "--github", str(file))
    assert result.code == 1
    assert result.out.startswith(f"::error file={file},line=2,col=1::#/schedule")


def test_hook_takes_job_files() -> None:
    (hook,) = yaml.safe_load((ROOT / ".pre-commit-hooks.yaml").read_text())
    assert hook["entry"] == "tocsin lint"
    assert re.search(hook["files"], "jobs/nightly.tocsin.yaml")
    assert not re.search(hook["files"], "docker-compose.yaml")
