"""Human-readable output, compared with golden files; the server's Date header fixes "now"."""

from __future__ import annotations

import json

import pytest

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli, Golden
from tests.cli.samples import job, run
from tocsin_cli.views.runs import reason_of

JOB = "/jobs/name:nightly-close"
JOBS = [
    job(),
    job(name="sync", nextRunAt="2026-03-28T22:45:00Z", schedule="every 15m", owner="data", version=1),
    job(name="held", paused=True, pauseReason="vendor is down", nextRunAt=None),
    job(name="by-hand", schedule=None, nextRunAt=None, description="ünïcode 漢字"),
]
RUNS = [
    run(status="running", finishedAt=None, durationSec=None, httpStatus=None),
    run("2026-03-27T01:30:00Z"),
    run(
        "2026-03-26T01:30:00Z", status="failed", attempt=3, reason="http_status", httpStatus=503, durationSec=1.24
    ),
    run(
        "2026-03-25T01:30:00Z", status="skipped", reason="overlap", startedAt=None, latenessSec=None,
        durationSec=None, attempt=0, origin="manual", error="an earlier run\nwas still \x1b[31mgoing",
    ),
]  # fmt: skip


@pytest.fixture
def jobs(api: ApiStub) -> ApiStub:
    api.answer("GET", "/jobs", 200, {"items": JOBS, "nextCursor": None})
    return api


@pytest.mark.parametrize("mode", ["relative", "nominal", "utc", "iso"])
def test_jobs(mode: str, jobs: ApiStub, cli: Cli, golden: Golden) -> None:
    result = cli("job", "list", "--time", mode, api=jobs)
    assert (result.code, result.err) == (0, "")
    golden(f"jobs-{mode}", result.out)


@pytest.mark.parametrize("form", ["wide", "yaml", "name"])
def test_jobs_in_other_forms(form: str, jobs: ApiStub, cli: Cli, golden: Golden) -> None:
    golden(f"jobs-{form}", cli("job", "list", "-o", form, api=jobs).out)


def test_json_has_the_keys_of_the_api(jobs: ApiStub, cli: Cli) -> None:
    assert json.loads(cli("job", "list", "-o", "json", api=jobs).out) == JOBS
    lines = cli("job", "list", "-o", "jsonl", api=jobs).out.splitlines()
    assert [json.loads(line) for line in lines] == JOBS


@pytest.mark.parametrize("form", ["table", "wide", "name"])
def test_runs(form: str, api: ApiStub, cli: Cli, golden: Golden) -> None:
    api.answer("GET", f"/jobs/{job()['jobId']}", 200, job())
    api.answer("GET", f"{JOB}/runs", 200, {"items": RUNS, "nextCursor": None})
    golden(f"runs-{form}", cli("run", "list", "nightly-close", "-o", form, api=api).out)


def test_explanation(api: ApiStub, cli: Cli, golden: Golden) -> None:
    steps = [
        {"at": "2026-03-28T01:30:00.012Z", "text": "due; node beat-2, 12ms late", "ref": None},
        {"at": "2026-03-27T23:30:00.015Z", "text": "the run of 00:30 was active", "ref": run()["runId"]},
        {"at": None, "text": "a run\nis \x1b[31mactive", "ref": None},
    ]
    explanation = {
        "jobId": job()["jobId"], "jobName": "nightly-close", "timeZone": "Europe/Berlin", "code": "overlap",
        "nominalTime": "2026-03-28T01:30:00Z", "nextTime": "2026-03-29T00:30:00Z", "steps": steps,
        "answer": "Skipped: the run of 00:30 had not ended.", "fix": "Set `concurrency.overlap` to `queue`.",
    }  # fmt: skip
    for _ in range(2):
        api.answer("GET", f"{JOB}/why", 200, explanation)
    result = cli("why", "nightly-close", api=api)
    name_result = cli("why", "nightly-close", "2026-03-28T02:30", "-o", "name", api=api)
    assert (result.code, result.err) == (0, "fix: Set `concurrency.overlap` to `queue`.\n")
    golden("why", result.out)
    assert name_result.out == "overlap\n"
    assert [request.query for request in api.sent("GET")] == ["", "at=2026-03-28T02%3A30"]


def test_pages_are_followed_up_to_the_limit(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", f"{JOB}/runs", 200, {"items": RUNS[:2], "nextCursor": "c1"})
    api.answer("GET", f"{JOB}/runs", 200, {"items": RUNS[2:], "nextCursor": "c2"})
    out = cli("run", "list", "nightly-close", "-o", "name", "--limit", "3", api=api).out
    assert out.split() == [item["runId"] for item in RUNS[:3]]
    assert [request.query for request in api.sent("GET")] == ["limit=3", "limit=1&cursor=c1"]


@pytest.mark.parametrize(("status", "is_shown"), [("failed", True), ("succeeded", False)])
def test_success_hides_the_traceback_of_an_earlier_attempt(api: ApiStub, cli: Cli, status, is_shown) -> None:
    ended = run(
        status=status, attempt=2, attempts=[{"attempt": 1, "reason": "raised", "traceback": "KeyError: 7"}]
    )
    api.answer("POST", f"{JOB}/runs", 202, ended)
    api.answer("GET", f"/runs/{ended['runId']}", 200, ended)
    api.answer("GET", f"/jobs/{ended['jobId']}", 200, job())
    assert ("KeyError: 7" in cli("job", "run", "nightly-close", "--wait", api=api).out) is is_shown


def test_watched_retry(api: ApiStub, cli: Cli, golden: Golden) -> None:
    attempts = [{"attempt": 1, "reason": "http_status", "httpStatus": 503}]
    waiting = {"status": "scheduled", "attempts": attempts, "nextAttemptAt": "2026-03-28T22:30:05Z"}
    states = [
        run(status="queued"),
        run(status="running"),
        run(**waiting),
        run(status="running", attempt=2),
        run(attempt=2, attempts=attempts, durationSec=1.5),
    ]
    path = f"/runs/{run()['runId']}"
    for state in states:
        api.answer("GET", path, 200, state)
    api.answer("POST", f"{JOB}/runs", 202, states[0])
    api.answer("GET", f"/jobs/{run()['jobId']}", 200, job())
    result = cli("job", "run", "nightly-close", "--wait", api=api)
    assert result.code == 0
    golden("watch", result.err + "--- stdout\n" + result.out)


def test_late_watch_reports_earlier_attempts(api: ApiStub, cli: Cli) -> None:
    attempts = [{"attempt": n, "reason": "http_status", "httpStatus": 500 + n} for n in (1, 2)]
    ended = run(attempt=3, attempts=[*attempts, {"attempt": 3, "reason": None, "httpStatus": 200}])
    api.answer("GET", f"/runs/{ended['runId']}", 200, ended)
    lines = cli("run", "watch", ended["runId"], "-o", "name", api=api).err.splitlines()
    assert lines[:2] == ["attempt 1 failed: http 501", "attempt 2 failed: http 502"]
    assert lines[2].startswith("succeeded")
    assert not [line for line in lines[3:] if "failed" in line]


PROBLEMS = {
    "not-found": (404, problem("not_found", "job 'nightly-close' not found", fix="list the jobs first")),
    "bare": (502, None),
    "one-field": (
        422,
        problem(
            "validation",
            "1 field needs fixing.",
            {
                "pointer": "#/schedule/cron",
                "detail": "hour 24 is out of range 0-23",
                "fix": "use 0 for midnight",
            },
        ),
    ),
    "two-fields": (
        422,
        problem(
            "validation",
            "2 fields need fixing.",
            {
                "pointer": "#/schedule/cron",
                "detail": "hour 24 is out of range 0-23",
                "fix": "use 0 for midnight",
            },
            {"pointer": "#/tier", "detail": "`fast` is not known", "fix": "write critical, default or batch"},
        ),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PROBLEMS)
def test_problems(name: str, api: ApiStub, cli: Cli, golden: Golden) -> None:
    api.answer("GET", JOB, *PROBLEMS[name])
    result = cli("job", "get", "nightly-close", api=api)
    assert result.out == ""
    golden(f"problem-{name}", result.err.replace(api.url, "http://SERVER"))


EXPLAINED = {
    "gap": ["30 2 * * *", "--tz", "Europe/Berlin", "--from", "2026-03-27T12:00:00Z"],
    "gap-skip": ["30 2 * * *", "--tz", "Europe/Berlin", "--from", "2026-03-27T12:00:00Z", "--gap", "skip"],
    "fold": ["30 2 * * *", "--tz", "Europe/Berlin", "--from", "2026-10-23T12:00:00Z"],
    "fold-both": ["30 2 * * *", "--tz", "Europe/Berlin", "--from", "2026-10-23T12:00:00Z", "--fold", "both"],
    "half-hour": ["*/20 2 * * *", "--tz", "Australia/Lord_Howe", "--from", "2026-10-02T12:00:00Z"],
    "every": ["every 15m", "--from", "2026-03-27T12:00:00Z"],
    "once": ["at 2026-03-08T02:30:00Z", "--from", "2026-03-27T12:00:00Z"],
}


@pytest.mark.parametrize("name", EXPLAINED)
def test_explained_schedules(name: str, cli: Cli, golden: Golden) -> None:
    result = cli("schedule", "explain", *EXPLAINED[name], "--next", "3")
    assert (result.code, result.err) == (0, "")
    golden(f"explain-{name}", result.out)


@pytest.mark.parametrize("form", ["json", "yaml", "jsonl", "name"])
def test_explained_for_programs(form: str, cli: Cli, golden: Golden) -> None:
    golden(f"explain-{form}", cli("schedule", "explain", *EXPLAINED["gap"], "-o", form, "--next", "2").out)


def test_schedule_that_is_wrong(cli: Cli, golden: Golden) -> None:
    result = cli("schedule", "explain", "61 * * * *")
    assert result.code == 7
    golden("explain-wrong", result.err)


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("every: 6h", "every 6 hours"),
        (
            '{cron: "0 9 1-7 * tue", dayMatch: all}',
            "at 09:00 on days 1 to 7 of the month when that is Tuesday, UTC",
        ),
        ('{cron: "20 16 * * 0", timeZone: Canada/Eastern}', "at 16:20 on Sunday, Canada/Eastern"),
    ],
)
def test_suggested_schedule_can_be_explained(typed: str, said: str, cli: Cli) -> None:
    result = cli("schedule", "explain", typed, "--next", "1")
    assert result.code == 0, result.err
    assert result.out.splitlines()[0] == said


@pytest.mark.parametrize("typed", ["{cron", "{}", "{every: 5}", "{a, b}", "{every: 5m, x: 1}"])
def test_mapping_that_is_none_is_refused(typed: str, cli: Cli) -> None:
    result = cli("schedule", "explain", typed)
    assert result.code == 7
    assert "fix: write" in result.err or "fix: remove" in result.err


@pytest.mark.parametrize(
    ("delay", "reason"),
    [
        ({"cause": "worker", "sec": 99}, "late: waited 1m39s for a worker"),
        ({"cause": "overlap", "sec": 99}, "late: waited 1m39s for earlier runs"),
        ({"cause": "unknown", "sec": 99}, "late: started 2m after its time"),
        (None, "-"),
    ],
)
def test_late_run_shows_the_cause_of_its_wait(delay: object, reason: str) -> None:
    late = run("2026-03-25T01:30:00Z", latenessSec=120, delay=delay)
    assert reason_of(late) == reason
