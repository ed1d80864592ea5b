"""`tocsin secret`, `tocsin dead` and `tocsin run logs`: what they send, and what they show."""

from __future__ import annotations

import io
from datetime import datetime, timedelta
from urllib.parse import parse_qs

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, run
from tocsin.clock import now

SECRET = {
    "name": "db",
    "version": 2,
    "keyId": "0011aabb",
    "createdAt": "2026-03-01T08:00:00Z",
    "updatedAt": "2026-03-28T21:30:00Z",
}
RUN = run()["runId"]
DEAD = {
    "runId": RUN, "jobId": JOB_ID, "jobName": "nightly-close", "owner": "billing", "nominalTime": "2026-03-28T01:30:00Z",
    "failedAt": "2026-03-28T21:30:00Z", "attempts": 3, "reason": "timeout", "error": "it took too long",
}  # fmt: skip


@pytest.mark.parametrize("typed", ["hunter22hunter22", "hunter22hunter22\n", "hunter22hunter22\r\n"])
def test_secret_comes_from_stdin_without_its_last_newline(
    api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch, typed: str
) -> None:
    api.answer("PUT", "/secrets/db", 200, SECRET)
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    result = cli("secret", "set", "db", api=api)
    assert (result.code, result.out) == (0, "")
    assert "version 2" in result.err
    assert "hunter22" not in result.err
    assert api.sent("PUT")[0].body == {"value": "hunter22hunter22"}


@pytest.mark.parametrize(
    ("name", "typed"),
    [("db", ""), ("db", "\n"), ("a b", "hunter22hunter22"), ("db", "hunter22\udcff\udcfe")],
)
def test_secret_without_a_name_or_value_is_not_sent(
    api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch, name: str, typed: str
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    assert cli("secret", "set", name, api=api).code == 2
    assert api.requests == []


def test_secrets_are_listed_deleted_and_rotated(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/secrets", 200, {"items": [SECRET]})
    assert cli("secret", "list", "-o", "wide", api=api).out.splitlines() == [
        "NAME  VERSION  UPDATED             KEY",
        "db    2        1h ago (21:30 UTC)  0011aabb",
    ]
    assert cli("secret", "delete", "db", api=api).code == 2  # no terminal to confirm on
    api.answer("DELETE", "/secrets/db", 204)
    assert cli("secret", "delete", "db", "--yes", "--force", api=api).code == 0
    assert api.sent("DELETE")[0].query == "force=true"
    api.answer("POST", "/secrets/rotate", 200, {"rewrapped": 7, "keyId": "0011aabb"})
    assert "7 secrets" in cli("secret", "rotate", api=api).err


def test_dead_runs_are_chosen_by_filter_with_their_number(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/dead-letters", 200, {"items": [DEAD], "nextCursor": None, "count": 1})
    shown = cli("dead", "list", "--job", "nightly-close", "--since", "2h", api=api)
    assert (
        " ".join(shown.out.splitlines()[1].split()[1:])
        == "nightly-close 1h ago (21:30 UTC) 3 it took too long 21h ago (01:30 UTC)"
    )
    (since,) = parse_qs(api.sent("GET")[0].query)["from"]
    assert timedelta(hours=2) <= now() - datetime.fromisoformat(since) < timedelta(hours=3)
    assert cli("dead", "redrive", "--job", "nightly-close", api=api).code == 2  # no terminal to confirm on
    assert api.sent("POST") == []
    api.answer("POST", "/dead-letters/redrive", 200, {"count": 1})
    result = cli("dead", "redrive", "--reason", "timeout,connection", "--expect", "1", api=api)
    assert (result.code, result.err) == (0, "retried: 1 run\n")
    assert api.sent("POST")[-1].body == {"runIds": [RUN]}
    assert parse_qs(api.sent("GET")[-1].query)["reason"] == ["timeout,connection"]


def test_dead_letters_by_id(api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/dead-letters/discard", 200, {"count": 1})
    api.answer("POST", "/dead-messages/discard", 200, {"count": 1})
    message = "7a1f6c52-9d5c-4a35-8c55-0a3d2f1f4f11"
    assert cli("dead", "discard", RUN, message, api=api).err == "dismissed: 1 run\ndismissed: 1 message\n"
    assert [request.body for request in api.sent("POST")] == [{"runIds": [RUN]}, {"messageIds": [message]}]
    assert cli("dead", "discard", RUN, "--job", "x", api=api).code == 2
    sent = len(api.sent("POST"))
    assert cli("dead", "discard", RUN, "nope", api=api).code == 2
    assert len(api.sent("POST")) == sent, "not even the run that is named beside it"
    api.answer("GET", f"/runs/{RUN}", 200, run(status="failed"))
    assert "status: failed" in cli("dead", "show", RUN, api=api).out


def test_log_goes_to_the_streams_that_it_came_from(api: ApiStub, cli: Cli) -> None:
    lines = [
        {
            "id": f"1.{n}",
            "attempt": 1,
            "line": n,
            "time": "2026-03-28T01:30:00Z",
            "stream": stream,
            "text": stream,
        }
        for n, stream in enumerate(("stdout", "stderr"), start=1)
    ]
    api.answer("GET", f"/runs/{RUN}/logs", 200, {"items": lines, "final": False})
    api.answer("GET", f"/runs/{RUN}/logs", 200, {"items": [], "final": True})
    result = cli("run", "logs", RUN, "--timestamps", api=api)
    assert (result.out, result.err) == ("2026-03-28T01:30:00Z stdout\n", "2026-03-28T01:30:00Z stderr\n")
    assert [request.query for request in api.sent("GET")] == ["", "after=1.2"]


@pytest.mark.slow
def test_cut_stream_is_taken_up_after_the_last_line(api: ApiStub, cli: Cli) -> None:
    def events(*rows: str) -> str:
        return "".join(f"{row}\n" for row in rows)

    line = '{"event":"line","id":"1.%d","attempt":1,"line":1,"time":null,"stream":"stdout","text":"%d"}'
    api.answer("GET", f"/runs/{RUN}/events", 200, events('{"event":"run"}', line % (1, 1)))
    api.answer("GET", f"/runs/{RUN}/events", 200, "drop")
    api.answer("GET", f"/runs/{RUN}/events", 200, events(line % (2, 2), '{"event":"end"}'))
    assert cli("run", "logs", RUN, "-f", api=api).out == "1\n2\n"
    assert [request.query for request in api.sent("GET")] == ["", "after=1.1", "after=1.1"]
