"""Run logs over HTTP: read from stored chunks, or from the output for runs without a container."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.api import Api, problem
from tests.support.run_rows import ended
from tocsin.ids import parse_run_id
from tocsin.store.runs.logs import _PUT as PUT
from tocsin.store.runs.logs import Chunk, Line, _arguments


def put(api: Api, run: str, attempt: int, *numbers: int) -> None:
    key = parse_run_id(run)
    assert key is not None
    made = tuple(Line(n, "2026-03-01T12:00:00.1Z", "stdout", f"{attempt}:{n}") for n in numbers)
    api.db.execute(PUT, _arguments([Chunk(key=key, attempt=attempt, lines=made)]))


def texts(api: Api, path: str) -> list[str]:
    return [item["text"] for item in api.http.get(path).json()["items"]]


def test_log_lines_are_returned_once_in_order_after_a_cursor(api: Api) -> None:
    run = ended(api)
    put(api, run, 1, 1, 2, 5, 6)
    put(api, run, 1, 3, 4)
    put(api, run, 1, 4, 5)  # written by two workers during a takeover
    put(api, run, 2, 1)
    path = f"/runs/{run}/logs"
    assert texts(api, path) == ["1:1", "1:2", "1:3", "1:4", "1:5", "1:6", "2:1"]
    assert texts(api, f"{path}?after=1.4") == ["1:5", "1:6", "2:1"]
    assert texts(api, f"{path}?attempt=1&after=1.5") == ["1:6"]
    assert texts(api, f"{path}?attempt=2") == ["2:1"]
    assert api.http.get(f"{path}?after=2.1").json() == {"items": [], "final": True}
    problem(api.http.get(f"{path}?after=x"), 400, "bad_cursor")


@pytest.mark.slow
def test_events_for_browsers_and_for_programs(api: Api) -> None:
    run = ended(api, output=b"one\ntwo", output_type="text/plain")
    answer = api.http.get(f"/runs/{run}/events", headers={"last-event-id": "1.1"})
    assert answer.headers["content-type"].startswith("text/event-stream")
    blocks = [block.split("\n") for block in answer.text.strip().split("\n\n")]
    assert [block[0] for block in blocks] == ["event: run", "event: line", "event: end"]
    assert blocks[1][1] == "id: 1.2"
    assert json.loads(blocks[1][2].removeprefix("data: "))["text"] == "two"
    answer = api.http.get(f"/runs/{run}/events", headers={"accept": "application/x-ndjson"})
    events = [json.loads(line) for line in answer.text.splitlines()]
    assert [event["event"] for event in events] == ["run", "line", "line", "end"]
    assert [event["text"] for event in events[1:3]] == ["one", "two"]


def test_browser_that_comes_again_after_the_end_is_sent_away(api: Api) -> None:
    """An EventSource reconnects with its last event ID whenever the stream ends, until it receives a 204."""
    run = ended(api)
    for output in (None, b"one"):  # a run without lines, and one with a line
        api.db.execute("UPDATE runs SET output = %s, output_type = 'text/plain'", [output])
        stream = api.http.get(f"/runs/{run}/events").text
        last = re.findall(r"^id: (.*)$", stream, re.MULTILINE)[-1]
        again = api.http.get(f"/runs/{run}/events", headers={"last-event-id": last})
        assert (again.status_code, again.content) == (204, b"")
        assert api.http.get(f"/runs/{run}/logs?after={last}").json()["items"] == []


def test_unknown_run_is_reported_before_the_stream(api: Api) -> None:
    api.job()
    run = api.http.post("/jobs/name:nightly/runs").json()["runId"]
    other = run[:-1] + ("0" if run[-1] != "0" else "1")
    problem(api.http.get(f"/runs/{other}/events"), 404, "not_found")


def test_unknown_attempt_is_reported(api: Api) -> None:
    problem(api.http.get(f"/runs/{ended(api)}/logs?attempt=9"), 404, "not_found")
