"""Tasks of every kind from the flags of `job create` and `job edit`."""

from __future__ import annotations

import shlex

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job
from tocsin.model.merge import merge_job
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin_cli.task_flags import KINDS
from tocsin_cli.views.jobs import document_of

TASKS = {
    "--url https://x.example/ --method put --header A:b": {
        "http": {"url": "https://x.example/", "method": "PUT", "headers": {"A": "b"}}
    },
    "--celery a.b --arg 7 --arg NaN --kwarg dry=false --queue q": {
        "celery": {"name": "a.b", "args": [7, "NaN"], "kwargs": {"dry": False}, "queue": "q"}
    },
    "--image r:1 --entrypoint 'sh -c' --arg 7 --arg --all --env A=b=c --memory 512Mi --cpus 0.5": {
        "docker": {"image": "r:1", "command": ["sh", "-c"], "args": ["7", "--all"], "env": {"A": "b=c"},
                   "memory": "512Mi", "cpus": 0.5}
    },
    "--workflow a.b --arg 7 --kwarg to=ann": {"workflow": {"name": "a.b", "args": [7], "kwargs": {"to": "ann"}}},
    "--email a@x.example,b@x.example": {"notice": {"email": ["a@x.example", "b@x.example"]}},
}  # fmt: skip


def test_every_kind_of_job_has_flags() -> None:
    assert set(KINDS) == set(JOB_KINDS)


@pytest.mark.slow
@pytest.mark.parametrize("flags", TASKS)
def test_create_sends_the_task(flags: str, api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/jobs", 201, {"jobId": JOB_ID})
    api.answer("GET", "/jobs/name:a", 200, job())
    assert cli("job", "create", "a", *shlex.split(flags), api=api).code == 0
    assert api.sent("POST")[0].body["task"] == job(schedule=None, task=TASKS[flags])["task"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "flags", "after"),
    [
        ({"docker": {"image": "r:1", "env": {"A": "1", "B": "2"}}}, "--env A= --env C=3",
         {"docker": {"image": "r:1", "env": {"B": "2", "C": "3"}}}),
        ({"celery": {"name": "a.b", "args": [1, 2], "kwargs": {"x": 1}}}, "--arg 3 --kwarg y=2",
         {"celery": {"name": "a.b", "args": [3], "kwargs": {"x": 1, "y": 2}}}),
        ({"http": {"url": "https://x.example/"}}, "--celery a.b", {"celery": {"name": "a.b"}}),
        ({"notice": {"slack": "https://x.example/"}}, "--email a@x.example", {"notice": {"email": ["a@x.example"]}}),
    ],
)  # fmt: skip
def test_edit_changes_only_the_named_fields(before, flags: str, after, api: ApiStub, cli: Cli) -> None:
    for method in ("GET", "PATCH"):
        api.answer(method, f"/jobs/{JOB_ID}", 200, job(schedule=None, task=before))
    assert cli("job", "edit", JOB_ID, *flags.split(), api=api).code == 0
    patched = merge_job(document_of(job(schedule=None, task=before)), api.sent("PATCH")[0].body)
    assert job(schedule=None, task=patched["task"])["task"] == job(schedule=None, task=after)["task"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        ("--url https://x.example/ --image r:1", 2, "--url and --image cannot be combined"),
        ("--celery a.b --env A=b", 2, "omit it, or use it with --image"),
        ("--arg 1", 2, "the job has no task"),
        ("--image r:1 --entrypoint 'a", 2, "No closing quotation"),
        ("--image r:1 --memory lots", 7, "\n  --memory: "),
        ("--celery a.b --cron x", 7, "\n  --cron: "),
    ],
)
def test_errors_name_the_flag(flags: str, code: int, message: str, api: ApiStub, cli: Cli) -> None:
    result = cli("job", "create", "a", *flags.split(), api=api)
    assert (result.code, message in result.err, api.requests) == (code, True, []), result.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("--url https://x.example/ --header A:1 --header A:2", "--header A is repeated"),
        ("--image r:1 --env A=1 --env A=2", "--env A is repeated"),
        ("--celery a.b --kwarg a=1 --kwarg a=2", "--kwarg a is repeated"),
        ("--celery a.b --label a=x --label a=y", "--label a is repeated"),
        ("""--celery a.b --arg '{"a": 1, "a": 2}'""", "the key 'a' is repeated"),
        ("""--workflow a.b --arg '[{"a": 1, "a": 2}]'""", "the key 'a' is repeated"),
        ("--celery a.b --arg 1.123456789012345678", "becomes 1.1234567890123457"),
        ("--celery a.b --arg 1e-99999999999999999999", "becomes 0.0"),
        ("--url https://x.example/ --json [1.123456789012345678]", "becomes 1.1234567890123457"),
        ("--workflow a.b --arg 1.123456789012345678", None),
        ("--celery a.b --arg 19.90 --kwarg a=1 --kwarg a=1", None),
    ],
)
def test_lost_value_gets_one_warning(flags: str, warning: str | None, api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/jobs", 201, {"jobId": JOB_ID})
    api.answer("GET", "/jobs/name:a", 200, job())
    result = cli("job", "create", "a", *shlex.split(flags), api=api)
    assert result.code == 0
    assert result.err.count(warning or "warning") == bool(warning)
