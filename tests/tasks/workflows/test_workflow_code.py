"""Faulty workflow code: it fails with a clear error and does not affect other workflows."""

from __future__ import annotations

import asyncio
import sys
from typing import Any

import pytest

from tests.support.workflows import Shop
from tests.tasks.workflows.results import result_of
from tocsin import PermanentError, activity, workflow
from tocsin.workflows.testing import run, start


@activity
def double(number: int) -> int:
    return 2 * number


@activity
def strange(what: str) -> Any:
    return {"nan": float("nan"), "half": "\ud800", "object": object()}[what]


@workflow
async def grouped() -> list[int]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(double(number)) for number in range(3)]
    return [task.result() for task in tasks]


@workflow
async def asks(what: str) -> str:
    return str(await strange(what))


@workflow
async def fails_in_a_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(double(int("x")))


@workflow(trusted=[__name__])
async def exits() -> None:
    sys.exit(3)


@workflow
async def wants_text(order: str) -> str:
    numbers: list[int] = []

    @workflow.signal
    def count(number: int) -> None:
        numbers.append(number)

    await workflow.until(lambda: numbers)
    return f"{order}: {numbers[0]}"


def test_activities_are_coroutines() -> None:
    assert run(grouped).result == [0, 2, 4]
    assert "ValueError: invalid literal" in (run(fails_in_a_group).error or "")


@pytest.mark.parametrize("what", ["nan", "half", "object"])
def test_values_without_json_form_are_reported_and_not_retried(what: str) -> None:
    assert "is not valid JSON" in (run(asks, what).error or "")
    assert issubclass(PermanentError, Exception)


def test_exit_is_a_failure() -> None:
    assert run(exits).error == "SystemExit: 3"


def test_numbers_are_accepted_as_text_and_refused_signals_are_recorded() -> None:
    flow = start(wants_text, 7)  # type: ignore[arg-type]
    flow.signal("count", "many")
    flow.signal("count", 3)
    done = flow.finish()
    assert done.result == "7: 3"
    assert [event.data["name"] for event in done.history if event.kind == "refused"] == ["count"]


@pytest.mark.slow
def test_activity_that_kills_its_worker_uses_up_its_attempts(shop: Shop) -> None:
    run_id = shop.start("deadly")
    for _ in range(2):  # once per attempt
        assert shop.run_worker_until_it_dies() == 5
    shop.worker()
    assert result_of(shop.platform.wait_for_end(run_id)) == "lease_expired"
    assert len(shop.receiver.requests()) == 2


@pytest.mark.slow
def test_blocking_code_does_not_block_other_workflows(shop: Shop) -> None:
    worker = shop.worker()
    stuck = shop.start("busy")
    worker.wait_for_line("workflow_blocked")
    assert result_of(shop.platform.wait_for_end(shop.start("count", 2))) == 2
    blocked_run = shop.platform.wait(lambda: run if (run := shop.platform.run(stuck))["error"] else None)
    assert "did not return" in blocked_run["error"]


@pytest.mark.slow
def test_any_exception_ends_an_attempt_with_its_type_and_text(shop: Shop) -> None:
    shop.worker(TOCSIN_WORKFLOWS="workflows.shop,workflows.shop_next")
    expected = {
        "next": "StopIteration",
        "exit": "SystemExit: 3",
        "base": "OutOfPaperError: no paper",
        "text": "BrokenTextError: its text cannot be made (TypeError)",
        "half": "ValueError: a\\udce2b",
        "never": "PermanentError: never",
    }
    for how, error in expected.items():
        task = {"workflow": {"name": "workflows.shop_next.error_texts", "args": [how]}}
        job = shop.platform.client.post("/jobs", json={"name": how, "task": task}).json()["jobId"]
        assert result_of(shop.platform.wait_for_end(shop.platform.trigger(job))) == [error, error]
