"""`apply` and `diff`: the plan, its requests, and the jobs that stay unchanged."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job
from tests.support.patience import PATIENCE
from tocsin.model.merge import is_same, merge
from tocsin.model.problems import parse_job
from tocsin_cli import applying
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.files.plan import merge_patch, patch_to

FILE = """\
name: nightly-close
owner: billing
schedule: {cron: "30 3 * * *", timeZone: Europe/Berlin}
task: {http: {url: https://billing.internal/close}}
timeout: 20m
"""
SAME = FILE.replace("30 3", "30 2").replace("timeout: 20m\n", "")
NEW = "---\nname: fresh\nschedule: every 6h\ntask: {http: {url: https://x.example/}}\n"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "jobs.tocsin.yaml"


@pytest.fixture
def known(api: ApiStub) -> ApiStub:
    api.answer("GET", "/jobs/name:nightly-close", 200, job())
    api.answer("POST", "/jobs/apply", 200, {})
    return api


def writes(api: ApiStub) -> list[str]:
    return [request.method for request in api.requests if request.method != "GET"]


def test_plan(path: Path, known: ApiStub, cli: Cli, golden: Callable[[str, str], None]) -> None:
    path.write_text(FILE + NEW)
    result = cli("apply", "-f", str(path), "--yes", api=known)
    assert result.code == 0
    golden("plan", result.out + "--- stderr\n" + result.err.replace(known.url, "http://HOST"))
    (request,) = known.sent("POST")
    update, create = request.body["jobs"]
    assert (update["job"]["schedule"]["cron"], update["job"]["timeoutSec"]) == ("30 3 * * *", 1200)
    assert (update["version"], request.body["jobIds"]) == (7, {"nightly-close": JOB_ID})
    assert (create["job"]["name"], create["version"]) == ("fresh", None)


def test_plan_for_programs(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(FILE + NEW + "---\n" + SAME.replace("nightly-close", "gone"))
    result = cli("apply", "-f", str(path), "--dry-run", "-o", "json", api=known)
    update, create, _ = json.loads(result.out)
    assert (update["action"], create["action"]) == ("update", "create")
    assert update["changes"][0] == {"field": "schedule.cron", "before": "30 2 * * *", "after": "30 3 * * *"}
    # The scheduled time that the DST gap moves, then the new one on the same morning.
    assert update["nextBefore"][0] == "2026-03-29T01:00:00Z"
    assert update["nextAfter"][0] == "2026-03-29T01:30:00Z"
    assert writes(known) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        SAME,
        SAME + "timeout: 5m\nretryPolicy: {maxAttempts: 3}\nconcurrency: allow\npaused: false\n",
        SAME.replace("30 2 * * *", "30 02 * * *"),
    ],
)
def test_unchanged_job_is_not_written(text: str, path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(text)
    result = cli("apply", "-f", str(path), api=known)  # nothing to confirm either
    assert (result.code, result.out, writes(known)) == (0, "", [])
    assert result.err == "0 to create, 0 to update, 1 unchanged\n"
    assert cli("diff", "-f", str(path), api=known).code == 0


def test_fields_added_by_a_newer_server_are_not_a_difference(path: Path, api: ApiStub, cli: Cli) -> None:
    api.answer(
        "GET", "/jobs/name:nightly-close", 200, job() | {"lastRun": {"status": "failed"}, "newField": 1}
    )
    path.write_text(SAME)
    assert cli("diff", "-f", str(path), api=api).code == 0


@pytest.mark.parametrize(("line", "sent"), [("", None), ("paused: true\n", None), ("paused: false\n", False)])
def test_pause_is_kept_unless_the_file_sets_the_state(
    line: str, sent: bool | None, path: Path, api: ApiStub, cli: Cli
) -> None:
    api.answer("GET", "/jobs/name:nightly-close", 200, job(paused=True, pauseReason="audit"))
    api.answer("POST", "/jobs/apply", 200, {})
    path.write_text(SAME + line)
    assert cli("apply", "-f", str(path), "--yes", api=api).code == 0
    items = [item for request in api.sent("POST") for item in request.body["jobs"]]
    assert [(item["job"]["paused"], item["keepPaused"]) for item in items] == (
        [] if sent is None else [(sent, False)]
    )


def test_differences_are_1(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(FILE)
    assert cli("diff", "-f", str(path), api=known).code == 1
    assert writes(known) == []


def test_without_a_terminal_yes_is_needed(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(FILE)
    result = cli("apply", "-f", str(path), api=known)
    assert (result.code, result.err.splitlines()[-1], writes(known)) == (2, "  fix: add --yes", [])


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "code", "sent"), [("y\n", 0, ["POST"]), ("\n", 1, []), ("no\n", 1, [])])
def test_terminal_is_asked(typed: str, code: int, sent: list[str], path: Path, known: ApiStub) -> None:
    path.write_text(FILE)
    ours, child_terminal = pty.openpty()
    command = [sys.executable, "-m", "tocsin_cli", "apply", "-f", str(path), "--server", known.url]
    with subprocess.Popen(
        command, stdin=child_terminal, stdout=child_terminal, stderr=child_terminal
    ) as process:
        os.close(child_terminal)
        shown = b""
        while b"[y/N]" not in shown:
            shown += os.read(ours, 4096)
        os.write(ours, typed.encode())
        assert process.wait(PATIENCE) == code
    os.close(ours)
    assert writes(known) == sent


def test_failure_of_one_of_several_requests_is_1(
    path: Path, api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applying, "MAX_BYTES", 100)
    api.answer("POST", "/jobs/apply", 409, problem("name_taken", "the job exists"))
    api.answer("POST", "/jobs/apply", 200, {})
    path.write_text(FILE + NEW)
    result = cli("apply", "-f", str(path), "--yes", api=api)
    assert (result.code, writes(api)) == (1, ["POST", "POST"])
    assert "applied 1 of 2 changes" in result.err


def test_stale_plan_is_5_and_is_not_written_in_parts(path: Path, api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/jobs/name:nightly-close", 200, job())
    api.answer("POST", "/jobs/apply", 412, problem("stale_version", "the job is at version 8"))
    path.write_text(FILE + NEW)
    assert (cli("apply", "-f", str(path), "--yes", api=api).code, writes(api)) == (5, ["POST"])


def test_request_over_the_body_limit_is_split(path: Path, api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/jobs/apply", 413, problem("payload_too_large", "the body is too large"))
    api.answer("POST", "/jobs/apply", 200, {})
    path.write_text(FILE + NEW)
    assert cli("apply", "-f", str(path), "--yes", api=api).code == 0
    assert [len(request.body["jobs"]) for request in api.sent("POST")] == [2, 1, 1]


def with_kwargs(kwargs: dict[str, Any]) -> dict[str, Any]:
    return {"name": "pay", "task": {"celery": {"name": "shop.pay", "kwargs": kwargs}}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"),
    [
        (0, False),
        (True, 1),
        (1, 1.0),
        ([0], [False]),
        (5, None),
        ({}, {"a": None}),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
    ],
)
def test_exact_arguments_are_applied(old: Any, new: Any, path: Path, known: ApiStub, cli: Cli) -> None:
    known.answer("GET", "/jobs/name:pay", 200, job() | parse_job(with_kwargs({"v": old})).document())
    path.write_text(json.dumps(with_kwargs({"v": new})))
    result = cli("apply", "-f", str(path), "--yes", api=known)
    assert (
        f"task.celery.kwargs.v: {json.dumps(old)} → {'(none)' if new is None else json.dumps(new)}"
        in result.out
    )
    (request,) = known.sent("POST")
    assert json.dumps(request.body["jobs"][0]["job"]["task"]["celery"]["kwargs"]["v"]) == json.dumps(new)


def test_plan_shows_a_null_beside_another_change(path: Path, known: ApiStub, cli: Cli) -> None:
    known.answer("GET", "/jobs/name:pay", 200, job() | parse_job(with_kwargs({"n": 0})).document())
    path.write_text(json.dumps(with_kwargs({"n": 1, "y": None})))
    assert 'task.celery.kwargs: {"n": 0} → {"n": 1, "y": null}' in cli("diff", "-f", str(path), api=known).out


def test_plan_says_that_a_new_job_catches_up(path: Path, known: ApiStub, cli: Cli) -> None:
    known.answer("GET", "/jobs/name:pay", 404, problem("not_found", "not found"))
    path.write_text(
        json.dumps(with_kwargs({}) | {"schedule": {"every": "1h", "start": "2020-03-01T12:00:00Z"}})
    )
    assert (
        "starts in the past: `catchUp` applies to the times since"
        in cli("diff", "-f", str(path), api=known).out
    )


def test_patch_carries_types_and_refuses_nulls() -> None:
    old, boolean, null = (parse_job(with_kwargs({"v": value})).document() for value in (0, False, None))
    assert json.dumps(patch_to(old, boolean)) == '{"task": {"celery": {"kwargs": {"v": false}}}}'
    with pytest.raises(Failure, match="cannot set a null"):
        patch_to(old, null)
    assert patch_to(null, parse_job(with_kwargs({})).document()) == {
        "task": {"celery": {"kwargs": {"v": None}}}
    }


_json = st.recursive(
    st.booleans() | st.integers() | st.text(max_size=4) | st.lists(st.none() | st.integers(), max_size=2),
    lambda inner: st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=10,
)


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from("abcd"), _json), st.dictionaries(st.sampled_from("abcd"), _json))
def test_patch_leads_from_the_old_to_the_new(old: dict[str, object], new: dict[str, object]) -> None:
    assert is_same(merge(old, merge_patch(old, new)), new)
    assert merge_patch(new, new) == {}


@pytest.mark.slow
def test_warnings_of_a_changed_schedule_are_shown(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(FILE.replace("30 3 * * *", "30 3 8-14 * 1") + NEW)
    warning = f"{path}:3:12 #/schedule/cron: warning: day of month OR day of week"
    assert warning in cli("diff", str(path), api=known).err
    result = cli("apply", str(path), "--yes", api=known)
    assert result.code == 0
    assert warning in result.err
    assert writes(known) == ["POST"]
    path.write_text(SAME)
    assert "warning" not in cli("apply", str(path), api=known).err, "nothing changes"


def test_partly_rejected_apply_writes_nothing(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(FILE + NEW)
    error = {"pointer": "#/jobs/1/job/schedule", "code": "schedule_never_fires", "detail": "no future time"}
    known.answer("POST", "/jobs/apply?dryRun=true", 422, problem("validation", "not valid", error))
    result = cli("apply", "-f", str(path), "--yes", api=known)
    assert result.code == ExitCode.INVALID
    assert "fresh #/schedule: no future time" in result.err
    assert result.err.rstrip().endswith("nothing was written")
    assert (len(known.tried), writes(known)) == (1, [])


def test_jobs_of_a_file_are_created_all_or_none(path: Path, known: ApiStub, cli: Cli) -> None:
    path.write_text(NEW + NEW.replace("fresh", "other"))
    known.answer("POST", "/jobs?dryRun=true", 422, problem("validation", "never fires"))
    result = cli("job", "create", "-f", str(path), api=known)
    assert result.code == ExitCode.INVALID
    assert writes(known) == []
    assert "fresh was rejected; nothing was created" in result.err


def test_unchanged_job_gets_a_warning_about_its_number(path: Path, api: ApiStub, cli: Cli) -> None:
    document = parse_job({"name": "a", "task": {"workflow": {"name": "a.b", "args": [1.1]}}}).document()
    api.answer("GET", "/jobs/name:a", 200, job() | document)
    path.write_text("name: a\ntask: {workflow: {name: a.b, args: [1.10]}}")
    errors = cli("apply", str(path), "--yes", api=api).err
    assert ("1.10 becomes 1.1" in errors, "1 unchanged" in errors) == (True, True)
