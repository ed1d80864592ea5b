"""Tracebacks of activities and workflows, the codec in the activity runner, stuck threads and large results."""

from __future__ import annotations

import json
import re
import textwrap
from typing import Any

import pytest

import tocsin
from tests.support.workflows import Shop
from tocsin.client import WorkflowFailedError
from tocsin.ids import own_run_id, parse_run_id
from tocsin.security.masking import Mask
from tocsin.workflows.codec import Values
from tocsin.workflows.errors import TRACEBACK_CHARS, CodecError, traceback_of
from workflows import troubles

TROUBLES = {"TOCSIN_WORKFLOWS": "workflows.troubles"}
CODEC = {"TOCSIN_WORKFLOW_CODEC": "workflows.troubles:codec"}
VALUES = Values(troubles.codec)


def start(shop: Shop, name: str, *args: Any) -> str:
    response = shop.platform.client.post(
        "/workflows", json={"workflow": f"workflows.troubles.{name}", "args": args}
    )
    assert response.status_code == 201, response.text
    return str(response.json()["runId"])


def server(shop: Shop) -> str:
    return str(shop.platform.client.base_url).removesuffix("/").removesuffix("/v1")


def command(shop: Shop, *arguments: str, **env: str) -> str:
    process = shop.platform.process(*arguments, "--server", server(shop), **shop.env | env)
    process.wait()
    return process.text()


def page(shop: Shop, run_id: str) -> str:
    response = shop.platform.client.get(f"{server(shop)}/ui/runs/{run_id}")
    assert response.status_code == 200, response.text
    return response.text


def assert_not_stored(shop: Shop, text: str) -> None:
    for table in ("runs", "attempts", "workflow_events", "workflow_inbox", "run_outputs"):
        query = f"SELECT count(*) FROM {table} x WHERE strpos(x::text, %s) + strpos(x::text, %s) > 0"
        assert shop.platform.database.execute(query, (text, text.encode().hex())).fetchone() == (0,), table


@pytest.mark.slow
@pytest.mark.parametrize("function", ["total", "async_total"])
def test_failed_attempts_are_logged_and_stored_with_their_tracebacks(shop: Shop, function: str) -> None:
    worker = shop.worker(**TROUBLES, WITH_SENTRY="1")
    workflow = start(shop, "sums", "key", function == "async_total")
    shop.platform.wait_for_end(workflow)
    run = shop.platform.run(own_run_id(workflow, 1))
    first, second = (attempt["traceback"] for attempt in run["attempts"])
    assert re.findall(r", in (\w+)", first) == [function, "look_up"]
    assert first.endswith("KeyError: 'key1'\n")
    assert second.endswith("KeyError: 'key2'\n")
    assert run["traceback"] == second
    worker.wait_for_line(rf"ERROR .*activity_failed activity=\S+{function} run_id={run['runId']} attempt=2")
    worker.wait_for_line(re.escape(f"sentry {json.dumps(['error', 'KeyError', [function, 'look_up']])}"))
    assert textwrap.indent(second, "  ") in command(shop, "run", "get", run["runId"])
    assert page(shop, run["runId"]).count("in look_up") == 2
    with tocsin.Client(server(shop)) as client:
        assert client.run(run["runId"]).attempts[0].traceback == first


def test_traceback_is_masked_before_it_is_cut() -> None:
    error = KeyError("x" * 1480 + "hunter2-hunter2-hunter2")
    assert "hunter" not in traceback_of(error, Mask(["hunter2-hunter2-hunter2"]).text)


def test_long_text_leaves_room_for_the_frames_of_all_causes() -> None:
    try:
        try:
            troubles.look_up("x" * 100_000)
        except KeyError as cause:
            raise ExceptionGroup("all", [cause]) from None
    except ExceptionGroup as error:
        text = traceback_of(error)
    assert "in look_up" in text
    assert len(text) < TRACEBACK_CHARS


@pytest.mark.gate
@pytest.mark.long
def test_traceback_passes_through_the_codec(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = shop.worker(**TROUBLES, **CODEC)
    workflow = start(shop, "sums", VALUES.seal("key"))
    shop.platform.wait_for_end(workflow)
    run_id = own_run_id(workflow, 1)
    assert "in look_up" in VALUES.open(shop.platform.run(run_id)["traceback"])
    assert_not_stored(shop, "look_up")
    assert_not_stored(shop, "tea-break")
    assert "codec on a loop" not in worker.text()
    assert "in look_up" in command(shop, "run", "get", run_id, **CODEC)
    assert "The traceback is encrypted" in command(shop, "run", "get", run_id)
    assert "The traceback is encrypted" in page(shop, run_id)
    monkeypatch.setenv(*next(iter(CODEC.items())))
    with tocsin.Client(server(shop)) as client:
        assert "in look_up" in str(client.run(run_id).attempts[0].traceback)


@pytest.mark.gate
@pytest.mark.long
def test_traceback_in_the_last_event_of_a_workflow_is_shown(shop: Shop) -> None:
    shop.worker(**TROUBLES)
    workflow = start(shop, "sums", "key")
    shop.platform.wait_for_end(workflow)
    text, key = (
        "Traceback (most recent call last):\n  File shop.py, in pay\nKeyError: 7\n",
        parse_run_id(workflow),
    )
    assert key is not None
    shop.platform.database.execute(
        "UPDATE workflow_events SET data = data - 'exact' || %s::jsonb WHERE job_id = %s AND kind = 'failed'",
        (json.dumps({"traceback": text}), key.job_id),
    )
    assert shop.platform.run(workflow)["traceback"] == text
    assert "File shop.py, in pay" in page(shop, workflow)
    assert "\n    File shop.py, in pay\n" in command(shop, "workflow", "get", workflow)
    assert "\n  File shop.py, in pay\n" in command(shop, "workflow", "history", workflow)
    with tocsin.Client(server(shop)) as client, pytest.raises(WorkflowFailedError) as raised:
        client.workflow(workflow).result()
    assert raised.value.traceback == text
    assert text in raised.value.__notes__[0]
    shop.platform.client.post("/dead-letters/redrive", json={"runIds": [workflow]}).raise_for_status()
    assert shop.platform.run(workflow)["attempts"][0]["traceback"] == text


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("codec", ["", "workflows.troubles:other_codec"])
def test_worker_without_the_key_passes_an_activity_on(shop: Shop, codec: str) -> None:
    shop.worker(**TROUBLES, **CODEC)
    without_key = shop.worker(**TROUBLES, TOCSIN_POOLS="far", TOCSIN_WORKFLOW_CODEC=codec)
    workflow = start(shop, "resumed", VALUES.seal("tea-leaves"), "far")

    def error() -> Any:
        return shop.platform.client.get(f"/runs/{own_run_id(workflow, 1)}").json().get("error")

    assert "codec" in shop.platform.wait(error)
    without_key.stop()
    worker = shop.worker(**TROUBLES, **CODEC, TOCSIN_POOLS="far")
    result = VALUES.open(json.loads(shop.platform.wait_for_end(workflow)["output"]["text"]))
    assert result == ["tea-leaves", {"at": "tea-break"}]
    assert_not_stored(shop, "tea-")
    assert "codec on a loop" not in worker.text()


@pytest.mark.slow
def test_client_without_the_codec_returns_no_envelope(shop: Shop) -> None:
    shop.worker(**TROUBLES, **CODEC)
    workflow = start(shop, "resumed", "tea")
    with tocsin.Client(server(shop)) as client:
        with pytest.raises(CodecError, match="set TOCSIN_WORKFLOW_CODEC"):
            client.workflow(workflow).result()
        with pytest.raises(CodecError, match="set TOCSIN_WORKFLOW_CODEC"):
            client.workflow(workflow).query("state")
    assert "set TOCSIN_WORKFLOW_CODEC" in command(shop, "workflow", "query", workflow, "state")


@pytest.mark.slow
def test_stuck_activities_delay_neither_later_ones_nor_the_end_of_the_worker(shop: Shop) -> None:
    worker = shop.worker(**TROUBLES, TOCSIN_WORKFLOW_SLOTS="2")
    run = shop.platform.wait_for_end(start(shop, "after_hanging", 3))
    assert (run["error"], run["output"]["text"]) == (None, "1")
    assert worker.terminate() == 0


@pytest.mark.long
def test_limit_of_a_result_is_measured_before_the_codec(shop: Shop) -> None:
    shop.worker(**TROUBLES, **CODEC)
    shop.worker(**TROUBLES, **CODEC, TOCSIN_POOLS="far")
    runs = [start(shop, "counts", *args) for args in ([20_000], [400_000, "far"], [440_000])]
    results = [VALUES.open(json.loads(shop.platform.wait_for_end(run)["output"]["text"])) for run in runs]
    assert results[:2] == [20_000, 400_000]
    assert results[2].startswith("its result has 17160001 bytes, more than 16777216: store")
