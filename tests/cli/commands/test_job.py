"""Requests of the command line: keys, versions, patches, and nothing unnecessary."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job, run
from tests.support.command_line import tocsin

JOB = "/jobs/name:nightly-close"


def test_every_post_has_a_key_of_its_own(api: ApiStub, cli: Cli) -> None:
    api.answer("POST", f"{JOB}/pause", 200, job(paused=True))
    for _ in range(2):
        assert cli("job", "pause", "nightly-close", "--reason", "audit", api=api).code == 0
    keys = [request.headers["idempotency-key"] for request in api.sent("POST")]
    assert len(set(keys)) == 2
    assert api.sent("POST")[0].body == {"reason": "audit"}


def test_request_with_a_lost_response_is_repeated_with_the_same_key(api: ApiStub, cli: Cli) -> None:
    api.answer("POST", f"{JOB}/runs", 202, "drop")
    api.answer("POST", f"{JOB}/runs", 202, run(status="queued"))
    assert cli("job", "run", "nightly-close", "-o", "name", api=api).code == 0
    first, second = api.sent("POST")
    assert first.headers["idempotency-key"] == second.headers["idempotency-key"]


@pytest.mark.slow
def test_backfill_from_its_plan_to_its_end(api: ApiStub, cli: Cli) -> None:
    id_ = f"bf_{'0' * 32}"
    planned = {
        "backfillId": None, "jobName": "nightly-close", "state": None, "reason": None, "total": 5, "succeeded": 0,
        "failed": 0, "running": 0, "estimateSec": 240.0, "createdAt": None, "again": "none",
        "outcomes": {"succeeded": 64, "never": 5, "failed": 3},
        "times": [{"nominalTime": "2026-03-20T01:00:00Z", "localTime": "2026-03-20T02:00:00+01:00", "status": None}],
    }  # fmt: skip
    started = planned | {"backfillId": id_, "state": "running", "createdAt": "2026-03-28T22:00:00Z"}
    api.answer("POST", f"{JOB}/backfills?dryRun=true", 200, planned)
    api.answer("POST", f"{JOB}/backfills", 201, started)
    api.answer("GET", "/backfills", 200, {"items": [started], "nextCursor": None})
    api.answer("POST", f"/backfills/{id_}/cancel", 200, started | {"state": "cancelled"})
    span = ("backfill", "start", "nightly-close", "--from", "2026-03-20", "--to", "2026-03-22")
    dry = cli(*span, "--dry-run", api=api)
    assert dry.err.splitlines() == [
        "72 times: 5 never ran, 3 failed, 64 succeeded. To run: 5, about 4m.",
        "failed and cancelled times are left out; add --again failed to run them",
    ]
    assert dry.out == "2026-03-20T02:00:00+01:00  2026-03-20T01:00:00Z  never ran\n"
    assert cli(*span, "--again", "failed", api=api).out == f"{id_}\n"
    assert cli("backfill", "list", "nightly-close", "-o", "name", api=api).out == f"{id_}\n"
    assert cli("backfill", "cancel", id_, api=api).err == f"{id_} is cancelled\n"
    body = {"from": "2026-03-20", "to": "2026-03-22", "again": "failed", "max": 5}
    assert api.sent("POST")[0].body == api.tried[0].body | {"again": "failed"} == body
    assert "name%3Anightly-close" in api.sent("GET")[0].query
    assert cli("backfill", "start", "nightly-close", api=api).code == 2
    assert cli("backfill", "get", "run_1", api=api).code == 2


def test_create_from_flags(api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/jobs", 201, {"jobId": JOB_ID})
    api.answer("GET", JOB, 200, job())
    result = cli(
        "job", "create", "nightly-close", "--cron", "30 2 * * *", "--tz", "Europe/Berlin", "--url",
        "https://billing.internal/close", "--method", "put", "--header", "X-A: b:c", "--json", '{"a": 1}',
        "--owner", "billing", "--label", "team=billing", "--timeout", "20m", "--max-attempts", "5",
        "--overlap", "skip", "--tier", "critical", "--pool", "billing", "--description", "closes",
        "-o", "name", api=api,
    )  # fmt: skip
    assert (result.code, result.out) == (0, "nightly-close\n")
    body = api.sent("POST")[0].body
    assert body["task"]["http"] | {"expectStatus": None} == {
        "url": "https://billing.internal/close",
        "method": "PUT",
        "headers": {"X-A": "b:c"},
        "body": None,
        "json": {"a": 1},
        "auth": None,
        "tls": None,
        "expectStatus": None,
        "followRedirects": False,
        "maxRedirects": 5,
        "completion": "answer",
        "poll": None,
    }
    assert (body["timeoutSec"], body["retryPolicy"]["maxAttempts"]) == (1200, 5)
    assert (body["concurrency"]["overlap"], body["tier"], body["pool"]) == ("skip", "critical", "billing")
    assert body["schedule"]["timeZone"] == "Europe/Berlin"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "offered", "schedule"),
    [
        ("15m", "every: 15m", {"everySec": 900}),
        ("2027-12-25", "at 2027-12-25T00:00:00Z", {"at": "2027-12-25T00:00:00Z"}),
        (
            "CRON_TZ=Europe/Berlin 30 2 * * *",
            '{cron: "30 2 * * *", timeZone: Europe/Berlin}',
            {"timeZone": "Europe/Berlin"},
        ),
    ],
)
def test_suggestion_for_an_invalid_cron_is_accepted_as_a_flag(
    api: ApiStub, cli: Cli, typed: str, offered: str, schedule: dict[str, object]
) -> None:
    api.answer("POST", "/jobs", 201, {"jobId": JOB_ID})
    api.answer("GET", JOB, 200, job())
    command = ["job", "create", "nightly-close", "--url", "https://x.example/", "--cron"]
    refused = cli(*command, typed, api=api)
    assert (refused.code, f"write `{offered}`" in refused.err) == (7, True)
    assert cli(*command, offered, api=api).code == 0
    assert api.sent("POST")[0].body["schedule"].items() >= schedule.items()


def test_edit_sends_only_changed_fields_and_the_version(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer("PATCH", f"/jobs/{JOB_ID}", 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}", 200, job())
    assert cli("job", "edit", "nightly-close", "--every", "15m", "--timeout", "90s", api=api).code == 0
    (patch,) = api.sent("PATCH")
    assert patch.headers["if-match"] == '"7"'
    assert patch.headers["content-type"] == "application/merge-patch+json"
    assert patch.body == {
        "schedule": {
            "cron": None, "everySec": 900, "anchor": "1970-01-01T00:00:00Z",
        },
        "timeoutSec": 90,
    }  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    ("there", "flags", "patch"),
    [
        ({"labels": {"a": "1", "b": "2"}}, ["--label", "c=3"], {"labels": {"c": "3"}}),
        ({"labels": {"a": "1", "b": "2"}}, ["--label", "a=", "--label", "b=3"], {"labels": {"a": None, "b": "3"}}),
        ({"headers": {"X-A": "1", "X-B": "2"}}, ["--header", "x-a: 3"], {"headers": {"X-A": "3"}}),
        ({"headers": {"X-A": "1", "X-B": "2"}}, ["--header", "X-B:"], {"headers": {"X-B": None}}),
        ({"json": {"a": 1}}, ["--json", '{"b": {"timeout": 1}}'], {"json": {"a": None, "b": {"timeout": 1}}}),
        ({"json": {"a": 1}}, ["--body", "plain"], {"json": None, "body": "plain"}),
        ({"schedule": {"cron": "0 3 * * *", "gap": "skip", "jitter": "5s"}}, ["--cron", "0 4 * * *"], {"schedule": {"cron": "0 4 * * *"}}),
        ({"schedule": {"cron": "0 3 1 * 1", "dayMatch": "all"}}, ["--every", "1h"],
         {"schedule": {"cron": None, "dayMatch": None, "everySec": 3600, "anchor": "1970-01-01T00:00:00Z"}}),
        ({"schedule": {"cron": "0 3 * * *", "timeZone": "Europe/Berlin"}}, ["--at", "2027-03-01T07:05:00"],
         {"schedule": {"cron": None, "at": "2027-03-01T06:05:00Z"}}),
    ],
)  # fmt: skip
def test_edit_keeps_fields_without_a_flag(
    there: dict[str, Any], flags: list[str], patch: dict[str, Any], api: ApiStub, cli: Cli
) -> None:
    of_the_call = not there.keys() & {"labels", "schedule"}
    stored = {"task": {"http": {"url": "https://billing.internal/close", **there}}} if of_the_call else there
    api.answer("GET", JOB, 200, job(**stored))
    api.answer("PATCH", f"/jobs/{JOB_ID}", 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}", 200, job())
    result = cli("job", "edit", "nightly-close", *flags, api=api)
    assert result.code == 0, result.err
    (sent,) = api.sent("PATCH")
    assert sent.body == ({"task": {"http": patch}} if of_the_call else patch)


def test_edit_that_changes_nothing_writes_nothing(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}", 200, job())
    assert cli("job", "edit", "nightly-close", "--tz", "Europe/Berlin", api=api).code == 0
    assert [request.method for request in api.requests] == ["GET", "GET"]


def test_edit_of_a_stale_version_is_5(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer(
        "PATCH", f"/jobs/{JOB_ID}", 412, {"code": "stale_version", "detail": "the job is at version 8"}
    )
    assert cli("job", "edit", "nightly-close", "--tier", "batch", api=api).code == 5


def test_edit_without_flags_needs_a_terminal(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    assert cli("job", "edit", "nightly-close", api=api).code == 2


def test_filters_of_a_list_reach_the_server_and_only_more_is_called_more(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/jobs", 200, {"items": [job()], "nextCursor": None})
    api.answer("GET", "/jobs", 200, {"items": [job()], "nextCursor": "c"})
    listed = cli("job", "list", "--name", "nightly-*", "--paused", "--limit", "1", api=api)
    assert (listed.code, api.requests[-1].query) == (0, "name=nightly-%2A&paused=true&limit=1")
    assert "to see more" not in listed.err
    listed = cli("job", "list", "--active", "--limit", "1", api=api)
    assert (listed.code, api.requests[-1].query) == (0, "paused=false&limit=1")
    assert "showing 1 job; use --limit to see more" in listed.err


def test_name_cannot_leave_its_path(api: ApiStub, cli: Cli) -> None:
    assert cli("job", "get", "a/../b?c#d", api=api).code == 3
    (request,) = api.requests
    # One segment, also for servers that read %2F as a slash.
    assert (request.path, request.query) == (
        "/jobs/name:a%2F..%2Fb?c#d",
        "",
    )


def test_proxy_of_the_environment_is_not_asked_for_this_machine(api: ApiStub) -> None:
    api.answer("GET", "/jobs", 200, {"items": [], "nextCursor": None})
    proxy = {"HTTP_PROXY": "http://127.0.0.1:1", "http_proxy": "http://127.0.0.1:1"}
    assert tocsin("job", "list", "--server", api.url, **proxy)[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [("delete", "nightly-close", "--yes"), ("edit", "nightly-close", "--timeout", "21m")],
    ids=lambda c: c[0],
)
@pytest.mark.parametrize("source", ["beat", "files"])
def test_warning_is_shown_if_beat_will_undo_the_change(
    api: ApiStub, cli: Cli, change: tuple[str, ...], source: str
) -> None:
    for path in (JOB, f"/jobs/{JOB_ID}"):
        api.answer("GET", path, 200, job(labels={"source": source, "app": "proj"}))
    api.answer("GET", f"/jobs/{JOB_ID}/runs", 200, {"items": [], "nextCursor": None})
    api.answer("DELETE", f"/jobs/{JOB_ID}", 204)
    api.answer("PATCH", f"/jobs/{JOB_ID}", 200, {"jobId": JOB_ID})
    result = cli("job", *change, api=api)
    assert result.code == 0, result.err
    assert ("Celery app 'proj'" in result.err) == (source == "beat")


def test_end_of_a_token_is_announced_once(api: ApiStub, cli: Cli) -> None:
    api.headers["tocsin-token-expires"] = "2026-04-02T10:00:00Z"
    api.answer("GET", "/tokens", 200, {"items": [], "nextCursor": "more"})
    result = cli("token", "list", "--team", "billing", "-o", "json", api=api)
    assert (result.code, result.err.count("2026-04-02T10:00:00Z")) == (0, 1)
    assert "2026-04-02" not in result.out
    assert api.requests[0].headers["tocsin-team"] == "billing"


def test_edit_preserves_fields_of_a_newer_server(api: ApiStub, cli: Cli) -> None:
    newer = job() | {"holidays": "de"}
    newer["task"] = {"http": newer["task"]["http"] | {"version": 3}}
    api.answer("GET", JOB, 200, newer)
    api.answer("PATCH", f"/jobs/{JOB_ID}", 200, newer)
    api.answer("GET", f"/jobs/{JOB_ID}", 200, newer)
    done = cli("job", "edit", "nightly-close", "--timeout", "90s", api=api)
    assert done.code == 0, done.err
    assert [request.body for request in api.sent("PATCH")] == [{"timeoutSec": 90}]
