"""Hooks around activities, the context of a workflow, and the trace of its caller."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any

import pytest
from opentelemetry import trace

from tests.support.collector import Collector
from tests.support.patience import PATIENCE
from tests.support.workflows import Shop
from tocsin import activity
from tocsin.client import Client, WorkflowFailedError
from tocsin.workflows import hooks, testing
from workflows import streaming

WORKER = {"TOCSIN_WORKFLOWS": "workflows.hooked"}
OUTER = [
    "outer", {"tenant": "7"}, ["outer", "look", "7"], ["outer", "look", "7"], "7",
    ["outer/in", ["outer/in", "look", "7"]],
]  # fmt: skip
CALLER = trace.NonRecordingSpan(trace.SpanContext(7, 9, False, trace.TraceFlags(1)))


@pytest.fixture
def client(shop: Shop) -> Iterator[Client]:
    with Client(str(shop.platform.client.base_url)) as client:
        yield client


@pytest.mark.slow
def test_context_reaches_hooks_of_all_activities_chapters_children_and_resets(
    shop: Shop, client: Client
) -> None:
    worker = shop.worker(**WORKER)
    first = client.start_workflow(streaming.outer, id="outer", context={"tenant": "7"})
    assert first.result() == OUTER
    with pytest.raises(WorkflowFailedError, match="the tenant is banned"):
        client.execute_workflow(streaming.outer, id="outer", context={"tenant": "banned"})
    worker.wait_for_line("activity_failed activity=workflows.streaming.look")
    history = client.request("GET", f"/workflows/{first.run_id}/history").body["items"]
    event = next(event["number"] for event in history if event["kind"] == "activity_ended")
    assert first.reset(event).result() == OUTER  # although its job now has another context


@pytest.mark.slow
def test_hook_sees_the_exception_and_cannot_suppress_it(shop: Shop, client: Client) -> None:
    worker = shop.worker(**WORKER, WITH_SENTRY="1")
    run = client.start_workflow(streaming.swallowed, id="order-7")
    assert [item.value for item in run.stream()] == ["Hel", "the hook saw the model is overloaded"]
    assert run.result() == "ValueError: the model is overloaded"
    worker.wait_for_line("sentry {'workflow': 'order-7'}")
    worker.terminate()
    assert worker.text().count("activity_failed") == 1
    (traceback,) = shop.platform.database.execute(
        "SELECT traceback FROM runs WHERE own IS NOT NULL"
    ).fetchone()
    assert (traceback.count("File "), "in stutter" in traceback) == (1, True)


def test_test_environment_runs_hooks_with_the_context(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hooks, "registered", {})
    activity.around(streaming.use_tenant)
    assert testing.run(streaming.outer, context={"tenant": "7"}).result == OUTER
    assert "the tenant is banned" in testing.run(streaming.outer, context={"tenant": "banned"}).error
    with pytest.raises(ValueError, match="tenant"):
        testing.run(streaming.outer, context={"tenant": 7})


@pytest.mark.parametrize("yields", [0, 2])
def test_hook_that_does_not_yield_once_is_named(monkeypatch: pytest.MonkeyPatch, yields: int) -> None:
    def audit(info):
        for _ in range(yields):
            yield

    monkeypatch.setattr(hooks, "registered", {})
    activity.around(streaming.use_tenant)
    activity.around(audit)
    assert "hook audit must yield exactly once" in testing.run(streaming.outer, context={"tenant": "7"}).error


def test_only_generator_functions_are_hooks() -> None:
    async def async_hook(info):
        yield

    def without_parameter():
        yield

    for hook in (async_hook, without_parameter, lambda info: None):
        with pytest.raises(TypeError, match="not a generator function"):
            activity.around(hook)


@pytest.mark.slow
def test_one_trace_leads_from_the_caller_through_the_workflow_to_the_activity(
    shop: Shop, client: Client
) -> None:
    with Collector() as collector:
        shop.worker(**WORKER, TOCSIN_TRACES=collector.url, OTEL_BSP_SCHEDULE_DELAY="100")
        with trace.use_span(CALLER):
            current = client.execute_workflow(streaming.traced)
        (of_workflow,) = collector.wait_for(
            lambda: collector.spans(name="workflow workflows.streaming.traced")
        )
        (of_activity,) = collector.spans(name="activity workflows.streaming.current_span")
        assert int(
            client.execute_workflow(streaming.traced).replace("-", ""), 16
        )  # also without a caller's trace
    assert (of_workflow.trace, of_workflow.parent) == (f"{7:032x}", f"{9:016x}")
    assert (of_activity.trace, of_activity.parent) == (of_workflow.trace, of_workflow.id)
    assert current == f"{of_activity.trace}-{of_activity.id}"


@pytest.mark.slow
def test_activity_is_in_the_trace_of_the_caller_without_an_exporter_of_tocsin(
    shop: Shop, client: Client
) -> None:
    shop.worker(**WORKER)
    with trace.use_span(CALLER):
        assert client.execute_workflow(streaming.traced).startswith(f"{7:032x}-")


def decorated(function: Any) -> Any:
    return wraps(function)(lambda *args: function(*args))  # noqa: PLW0108


@pytest.mark.parametrize("error", [None, ValueError("no"), SystemExit(1)])
def test_hook_surrounds_an_async_activity_with_a_sync_decorator(
    monkeypatch: pytest.MonkeyPatch, error: BaseException | None
) -> None:
    tenant, seen = ContextVar("tenant", default=None), []

    def hook(info: Any) -> Iterator[None]:
        token = tenant.set("acme")
        try:
            yield
        except BaseException as raised:
            seen.append(raised)
            raise
        finally:
            tenant.reset(token)

    async def work() -> None:
        await asyncio.sleep(0)
        seen.append(tenant.get())
        if error:
            raise error

    async def call() -> None:
        with suppress(ValueError, SystemExit):
            await hooks.surrounded(decorated(work), lambda: hooks.entered(None))()

    monkeypatch.setattr(hooks, "registered", {"hook": hook})
    asyncio.run(call())
    assert seen == ["acme", *([error] if error else [])]


def test_cancellation_reaches_an_async_activity_with_a_sync_decorator() -> None:
    async def call() -> None:
        began, ended = asyncio.Event(), asyncio.Event()

        async def work() -> None:
            began.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

        task = asyncio.ensure_future(hooks.surrounded(decorated(work), nullcontext)())
        await began.wait()
        task.cancel()
        await asyncio.wait_for(ended.wait(), PATIENCE)
        assert task.cancelled()

    asyncio.run(call())
