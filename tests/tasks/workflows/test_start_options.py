"""Pool and concurrency limit of a start, keyword arguments of signals, and `@job` above a workflow."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery, shared_task

from tests.support.workflows import NEXT, Shop
from tocsin import workflow
from tocsin.client import Client, RefusedError, declare, payloads
from tocsin_cli import main
from workflows import shop as shop_code
from workflows.shop_next import exclusive, pool_of_child


@pytest.fixture
def client(shop: Shop) -> Iterator[Client]:
    with Client(str(shop.platform.client.base_url)) as client:
        yield client


def _reasons(shop: Shop) -> list[str]:
    statement = "SELECT coalesce(reason, status) FROM runs ORDER BY created_at"
    return [reason for (reason,) in shop.platform.database.execute(statement)]


@pytest.mark.slow
def test_starts_and_children_share_the_limit_of_their_function(shop: Shop, client: Client) -> None:
    shop.worker(**NEXT)
    first = client.start_workflow(exclusive)
    shop.platform.wait(lambda: _reasons(shop) == ["sleeping"])
    second = client.start_workflow(exclusive, id="second")
    shop.platform.wait(lambda: _reasons(shop) == ["sleeping", "limit"])
    client.pause_job("second")  # writes the job again
    client.start_workflow("workflows.shop_next.two_exclusive_children")
    shop.platform.wait(lambda: _reasons(shop) == ["sleeping", "limit", "sleeping", "limit", "limit"])
    assert client.start_workflow(exclusive, concurrency=None, signal="leave").result() is None
    assert (
        client.start_workflow(exclusive, concurrency={"key": "b", "max": 1}, signal="leave").result() is None
    )
    second.signal("leave")
    first.signal("leave")
    assert second.result() is None


@pytest.mark.slow
def test_start_uses_the_pool_of_the_workflow(shop: Shop, client: Client) -> None:
    shop.worker(**NEXT)
    shop.worker(**NEXT, TOCSIN_POOLS="gpu")
    on_gpu = pool_of_child.with_options(pool="gpu")
    assert client.start_workflow(on_gpu.with_args()).result() == "gpu"
    assert client.start_workflow(on_gpu, pool="default").result() == "default"


def test_command_line_sets_pool_and_limit(client: Client) -> None:
    options = [
        "--id",
        "a",
        "--pool",
        "gpu",
        "--concurrency",
        "2",
        "--per-minute",
        "9",
        "--concurrency-key",
        "bank",
    ]
    assert main.run(["workflow", "start", "shop.pay", *options, "--server", client.server]) == 0
    job = client.request("GET", "/jobs/name:a").body
    assert job["pool"] == "gpu"
    assert job["concurrency"].items() >= {"overlap": "queue", "max": 2, "perMinute": 9, "key": "bank"}.items()
    with pytest.raises(RefusedError, match="begins with a space"):
        client.update_job("a", {"concurrency": {"key": " bank"}})


def test_parameter_named_concurrency_stays_an_argument() -> None:
    @workflow(concurrency={"max": 1})
    async def crawl(*, concurrency: int) -> None: ...

    body = payloads.start_body(crawl, (), payloads.split(crawl, {"concurrency": 5}))
    assert (body["kwargs"], body["concurrency"]) == ({"concurrency": 5}, {"max": 1})


@pytest.mark.slow
def test_signal_arguments_may_have_the_names_of_parameters(shop: Shop, client: Client) -> None:
    client.start_workflow("shop.pay", id="a")
    client.signal_workflow("a", "rename", name="Ada", workflow_id="b")
    client.signal_workflow(workflow_id="a", name="close", why="paid")
    rows = shop.platform.database.execute(
        "SELECT data ->> 'name', data -> 'kwargs' FROM workflow_inbox ORDER BY at"
    )
    assert rows.fetchall() == [("rename", {"name": "Ada", "workflow_id": "b"}), ("close", {"why": "paid"})]


@pytest.mark.parametrize("target", [functools.partial(print), dict], ids=["partial", "class"])
def test_job_decorator_rejects_unsupported_callables(target: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declare, "_jobs", [])
    with pytest.raises(TypeError, match="is not a function, a Celery task or a workflow"):
        declare.job("0 3 * * *")(target)


def test_job_above_a_workflow_declares_a_workflow_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declare, "_jobs", [])
    declare.job("0 3 * * *", args=[2])(shop_code.count)
    assert [job["task"] for job in declare.declared()] == [
        {"workflow": {"name": "workflows.shop.count", "args": [2]}}
    ]


def _close_day() -> None: ...


def test_job_below_a_celery_task_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declare, "_jobs", [])
    monkeypatch.setitem(globals(), "_close_day", Celery(set_as_current=False).task(declare.job()(_close_day)))
    with pytest.raises(TypeError, match=r"write @job above @app\.task"):
        declare.declared()


def test_job_accepts_every_form_of_celery_task(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declare, "_jobs", [])
    app = Celery(set_as_current=False)

    def close() -> None: ...

    task_class = type("Close", (app.Task,), {"name": "class"})
    for task in (app.task(close, name="lazy"), shared_task(name="shared")(close), task_class):
        declare.job("0 3 * * *")(task)
    assert [job["name"] for job in declare.declared()] == ["lazy", "shared", "class"]


def test_option_does_not_replace_an_explicit_argument() -> None:
    @workflow
    async def remind(*, timeout: int = 1, delay: int = 2) -> None: ...

    _, body = payloads.start_request(remind.with_args(timeout=7), (), {"timeout": "10m", "delay": "1h"})
    assert (body["kwargs"], body["timeout"], body["delay"]) == ({"timeout": 7}, "10m", "1h")
    _, body = payloads.start_request(remind, (), {"kwargs": {"timeout": 7}, "timeout": "10m"})
    assert (body["kwargs"], body["timeout"]) == ({"timeout": 7}, "10m")
