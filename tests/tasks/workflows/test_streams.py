"""Streams of workflows: each item once and in order, across readers, attempts, chapters and dead workers."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path

import psycopg
import pytest

from tests.support.patience import PATIENCE
from tests.support.workflows import Shop
from tocsin import clock
from tocsin.client import Client, RefusedError, StillRunningError, WorkflowFailedError, payloads
from tocsin.ids import parse_run_id
from tocsin.store.workflows import streams
from tocsin.workflows import testing
from tocsin.workflows.errors import CodecError
from tocsin.workflows.history.events import MAX_ITEM_BYTES
from tocsin_api.dispatch import KEEPALIVE_SECONDS
from tocsin_cli import main
from workflows import streaming

WORKER = {"TOCSIN_WORKFLOWS": "workflows.streaming"}
CHAT = [
    {"chapter": 1, "price": "1.50"}, "Hel", "Hel", "lo\0<b>\x1b", {"chapter": 2, "price": "1.50"}, "bye",
]  # fmt: skip


@pytest.fixture
def client(shop: Shop) -> Iterator[Client]:
    with Client(str(shop.platform.client.base_url)) as client:
        yield client


def test_stream_is_live_resumes_and_spans_attempts_and_chapters(shop: Shop, client: Client, capsys) -> None:
    worker = shop.worker(**WORKER)
    run = client.start_workflow(streaming.chat, id="chat")
    items = list(islice(run.stream(), 5))
    with pytest.raises(RefusedError, match="cannot start or wait"):
        run.query("loud")
    worker.terminate()
    shop.worker(**WORKER)  # replays the history
    run.signal("close")
    items += run.stream(after=items[-1].id)
    assert [(item.id, item.value) for item in items] == list(enumerate(CHAT, start=1))
    assert [item.attempt for item in items] == [None, 1, 2, 2, None, None]
    assert {item.activity for item in items[1:4]} == {"workflows.streaming.stutter"}
    assert len({item.run_id for item in items[1:4]}) == 1

    http = shop.platform.client
    events = http.get("/workflows/chat/stream", headers={"last-event-id": f"{run.run_id}/5"}).text
    assert [line for line in events.splitlines() if line[:3] in ("eve", "id:")] == [
        "event: item", f"id: {run.run_id}/{items[5].position}", "event: end",
        f"id: {run.run_id}/{items[5].position} end",
    ]  # fmt: skip
    assert (
        http.get("/workflows/chat/stream", headers={"last-event-id": f"{run.run_id}/6 end"}).status_code
        == 204
    )
    assert list(run.stream(after=6)) == []
    with pytest.raises(RefusedError, match="has no item 7"):
        next(run.stream(after=7))
    assert http.get("/workflows/chat/stream", headers={"last-event-id": "x"}).status_code == 400
    assert http.get("/workflows/nothing/stream").status_code == 404
    page = http.get("/workflows/chat/items", params={"last": 3}).json()
    assert ([item["id"] for item in page["items"]], page["final"]) == ([4, 5, 6], True)
    assert not any(
        line["stream"] != "output" for line in http.get(f"/runs/{run.run_id}/logs").json()["items"]
    )
    assert "Hel" not in http.get("/workflows/chat/history").text

    assert main.run(["workflow", "stream", "chat", "--server", client.server.removesuffix("/v1")]) == 0
    output, notes = capsys.readouterr()
    assert [line[:5] for line in output.splitlines()] == ['{"cha', "Hel", "Hello", '{"cha', "bye"]
    assert ("\x1b" in output, "attempt 2" in notes) == (False, True)


@pytest.mark.ci_cases("1")
@pytest.mark.slow
@pytest.mark.parametrize("timeout", [1, 2 * KEEPALIVE_SECONDS + 1])
def test_reader_times_out_without_an_item_and_can_resume(shop: Shop, client: Client, timeout: float) -> None:
    shop.worker(**WORKER)
    run = client.start_workflow(streaming.chat)
    items = list(islice(run.stream(), 5))
    stream = run.stream(timeout=timeout)
    assert next(stream) == items[0]
    with pytest.raises(StillRunningError, match="no item for 1 s"):
        next(run.stream(after=5, timeout=1))
    assert list(islice(stream, 4)) == items[1:]  # the time between two reads does not count
    began = clock.monotonic()
    with pytest.raises(StillRunningError):
        next(stream)
    assert clock.monotonic() - began >= timeout
    run.signal("close")
    assert [item.value for item in run.stream(after=5, timeout=60)] == CHAT[5:]


@pytest.mark.slow
def test_readers_that_reconnect_get_each_item_of_concurrent_activities_once(
    shop: Shop, client: Client
) -> None:
    shop.worker(**WORKER)
    shop.worker(**WORKER)
    run, items = client.start_workflow(streaming.choir, 12, 500), []
    while part := list(islice(run.stream(after=len(items)), 701)):
        items += part
    assert [item.id for item in items] == list(range(1, 6001))
    for voice in range(12):
        sung = [item.value for item in items if item.value.startswith(f"{voice}:")]
        assert sung == [f"{voice}:{number}" for number in range(500)]


@pytest.mark.slow
def test_killed_worker_repeats_only_the_items_of_its_attempt(
    shop: Shop, client: Client, tmp_path: Path
) -> None:
    env = WORKER | {"LEDGER_FOLDER": str(tmp_path)}
    worker = shop.worker(**env)
    run = client.start_workflow(streaming.interrupted, "tag")
    stream = run.stream()
    items = list(islice(stream, 2))
    worker.kill()
    shop.worker(**env)
    assert [(item.value, item.attempt) for item in (*items, *stream)] == [
        ("before", None), ("begun", 1), ("begun", 2), ("after", None),
    ]  # fmt: skip


@pytest.mark.gate
@pytest.mark.long
def test_worker_that_dies_within_a_large_step_repeats_no_item(shop: Shop, client: Client) -> None:
    worker = shop.worker(**WORKER, TOCSIN_CRASH_AT="part-stored")
    run = client.start_workflow(streaming.wide, 1200)
    worker.wait()
    assert 0 < len(shop.platform.client.get(f"/workflows/{run.run_id}/items").json()["items"]) < 1200
    shop.worker(**WORKER)
    assert [item.value for item in run.stream()] == list(range(1200))


@pytest.mark.slow
def test_termination_ends_the_stream_and_a_reset_begins_another(
    shop: Shop, client: Client, tmp_path: Path
) -> None:
    shop.worker(**WORKER, LEDGER_FOLDER=str(tmp_path))
    run = client.start_workflow(streaming.interrupted, "tag")
    stream = run.stream()
    assert [item.value for item in islice(stream, 2)] == ["before", "begun"]
    run.terminate()
    assert list(stream) == []
    run.wait()
    (tmp_path / "tag.fixed").touch()
    assert [(item.id, item.value) for item in run.reset().stream()] == [(1, "begun"), (2, "after")]
    resumed = shop.platform.client.get(
        f"/workflows/{run.job_name}/stream", headers={"last-event-id": f"{run.run_id}/1"}
    )
    assert ('"begun"' in resumed.text, '"after"' in resumed.text) == (True, False)


@pytest.mark.slow
def test_items_pass_through_the_codec_up_to_their_limit(shop: Shop, client: Client, monkeypatch) -> None:
    codec = "workflows.troubles:codec"
    shop.worker(**WORKER, TOCSIN_WORKFLOW_CODEC=codec)
    run = client.start_workflow(streaming.chat, signal="close")
    with pytest.raises(CodecError):
        next(run.stream())
    assert main.run(["workflow", "stream", run.run_id, "--server", client.server.removesuffix("/v1")]) == 2
    monkeypatch.setenv("TOCSIN_WORKFLOW_CODEC", codec)
    assert payloads.codec().has_codec
    assert [item.value for item in islice(run.stream(), 5)] == CHAT[:5]
    stored = shop.platform.database.execute("SELECT lines FROM run_logs").fetchall()
    assert all(value.keys() == {"tocsin/sealed"} for (text,) in stored for value in json.loads(text)[2])
    (largest,) = client.start_workflow(streaming.shout, MAX_ITEM_BYTES).stream()
    assert len(largest.value) == MAX_ITEM_BYTES - 2
    with pytest.raises(WorkflowFailedError, match="split it"):
        client.execute_workflow(streaming.shout, MAX_ITEM_BYTES + 1)


@pytest.mark.slow
def test_repeated_write_stores_its_chunk_once_and_long_streams_are_paged(shop: Shop, client: Client) -> None:
    run = client.start_workflow("no.worker")
    key = parse_run_id(run.run_id)
    chunks = [streams.Chunk(key=key, at=clock.now(), values=[n]) for n in range(streams.PAGE_CHUNKS + 2)]

    async def write(*parts: list[streams.Chunk]) -> None:
        info = shop.platform.database.info
        async with await psycopg.AsyncConnection.connect(
            info.dsn, password=info.password, autocommit=True
        ) as conn:
            for part in parts:
                await streams.write(conn, part)

    asyncio.run(write(chunks[:-1], [replace(chunk, is_repeated=True) for chunk in chunks[-2:]]))
    run.terminate()
    run.wait()
    asyncio.run(write(chunks[:1]))
    assert [item.value for item in run.stream()] == list(range(len(chunks)))


def test_test_environment_has_the_stream() -> None:
    flow = testing.start(streaming.chat)
    flow.advance("1m")
    assert flow.stream == CHAT[:5]
    flow.signal("close")
    assert list(flow.finish().stream) == CHAT


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(("table", "code"), [("run_logs", "bad_cursor"), ("runs", "not_found")])
def test_open_reader_gets_an_error_when_a_restore_removes_what_it_has_read(
    shop: Shop, client: Client, table: str, code: str
) -> None:
    shop.worker(**WORKER)
    run = client.start_workflow(streaming.chat)
    reader = run.stream(timeout=PATIENCE)
    assert len(list(islice(reader, 5))) == 5
    shop.platform.database.execute(
        f"DELETE FROM {table} WHERE job_id = %s", (parse_run_id(run.run_id).job_id,)
    )
    with pytest.raises(RefusedError) as raised:
        next(reader)
    assert raised.value.code == code


@pytest.mark.gate
@pytest.mark.long
def test_position_is_refused_when_a_restore_has_given_its_id_to_another_item(
    shop: Shop, client: Client
) -> None:
    shop.worker(**WORKER)
    run = client.start_workflow(streaming.chat)
    *_, last = islice(run.stream(timeout=PATIENCE), 5)
    run.signal("close")
    assert [item.value for item in run.stream(last.position)] == CHAT[5:]
    emitted_again = """UPDATE run_logs SET lines = '["' || (to_json(now()) #>> '{}') || substr(lines, strpos(lines, '",'))"""
    shop.platform.database.execute(emitted_again)
    with pytest.raises(RefusedError, match=f"has no item {last.position}"):
        list(run.stream(last.position))
    reconnected = shop.platform.client.get(
        f"/workflows/{run.run_id}/stream", headers={"Last-Event-ID": f"{run.run_id}/{last.position}"}
    )
    assert reconnected.json()["code"] == "bad_cursor"
