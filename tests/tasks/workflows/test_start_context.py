"""Context of a start: from the client, the command line and jobs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace

from tests.support.workflows import Shop
from tocsin import workflow
from tocsin.client import Client, RefusedError, payloads
from tocsin_cli import main

TRACE = {"traceparent": f"00-{7:032x}-{9:016x}-01", "tracestate": "vendor=a"}
SPAN = trace.NonRecordingSpan(
    trace.SpanContext(7, 9, False, trace.TraceFlags(1), trace.TraceState([("vendor", "a")]))
)


@pytest.fixture
def client(shop: Shop) -> Iterator[Client]:
    with Client(str(shop.platform.client.base_url)) as client:
        yield client


def _context(client: Client, workflow_id: str) -> Any:
    return client.request("GET", f"/workflows/{workflow_id}/description").body["context"]


@pytest.mark.slow
def test_context_is_stored_with_the_current_span(client: Client) -> None:
    largest = {f"{number:063}": "x" * 1024 for number in range(32)}
    with trace.use_span(SPAN):
        client.start_workflow("shop.pay", id="traced", context={"tenant": "7"})
        client.start_workflows([{"workflow": "shop.pay", "id": "batch"}])
        client.start_workflow("shop.pay", id="own", context={"traceparent": "mine"})
        client.start_workflow("shop.pay", id="full", context=largest)
    assert _context(client, "traced") == {"tenant": "7", **TRACE}
    assert _context(client, "batch") == TRACE
    assert _context(client, "own") == {"traceparent": "mine"}
    assert _context(client, "full") == largest


def test_empty_context_is_left_out_of_jobs(client: Client) -> None:
    assert "context" not in payloads.start_request("shop.pay", (), {"context": {}})[1]
    for name, context in (("plain", {}), ("tenant", {"tenant": "7"})):
        task = {"workflow": {"name": "shop.pay", "context": context}}
        client.request("POST", "/jobs", {"name": name, "task": task})
        stored = client.request("GET", f"/jobs/name:{name}").body["task"]["workflow"]
        assert stored.get("context") == (context or None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "context",
    [
        {"tenant": 7},
        {"": "a"},
        {"n" * 64: "a"},
        {"a": "x" * 1025},
        dict.fromkeys(map(str, range(33)), ""),
        "a",
    ],
    ids=["number", "empty name", "long name", "long value", "many", "text"],
)
def test_invalid_context_is_refused(client: Client, context: Any) -> None:
    with pytest.raises(RefusedError, match=r"\]: context") as refusal:
        client.start_workflow("shop.pay", context=context)
    assert refusal.value.errors[0]["pointer"].startswith("#/context")


@pytest.mark.slow
def test_command_line_sets_and_shows_the_context(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    start = ["workflow", "start", "shop.pay", "--id", "a", "--server", client.server, "--context"]
    assert main.run([*start, "tenant"]) == 2
    assert main.run([*start, "tenant=7", "--context", "query=a=b"]) == 0
    assert _context(client, "a") == {"tenant": "7", "query": "a=b"}
    assert main.run(["workflow", "get", "a", "--server", client.server]) == 0
    assert "tenant=7" in capsys.readouterr().out


def test_parameters_named_context_and_delay_stay_arguments() -> None:
    @workflow
    async def answer(context: str, delay: int) -> None: ...

    _, body = payloads.start_request(answer, (), {"context": "text", "delay": 5})
    assert body.keys() == {"workflow", "args", "kwargs"}
    assert [*body["args"], *body["kwargs"].values()] == ["text", 5]
