"""Handlers of signals and updates that are still running, and log lines during a replay."""

from __future__ import annotations

import asyncio
import json
import logging

import pytest

from tocsin import activity, workflow
from tocsin.telemetry.logs import JsonFormatter
from tocsin.workflows.testing import run, start
from workflows.handover import RUN, HandedOver


@activity
def store(number: int) -> int:
    return number


@workflow
async def total(waits: bool) -> int:
    count = begun = 0

    @workflow.signal
    async def add(number: int) -> None:
        nonlocal count, begun
        begun += 1
        await asyncio.sleep(10)
        stored = await store(number)
        count += stored

    await workflow.until(lambda: begun == 2)
    if waits:
        await workflow.until(workflow.all_handlers_finished)
    return count


@pytest.mark.parametrize(("waits", "result"), [(True, 42), (False, 0)])
def test_workflow_can_wait_for_its_handlers(waits: bool, result: int) -> None:
    for flow in (start(total, waits), HandedOver(total, waits)):
        flow.signal("add", 40)
        flow.signal("add", 2)
        done = flow.result() if isinstance(flow, HandedOver) else flow.finish().result
        assert done == result


@workflow
async def talks(order: str) -> None:
    workflow.logger.info("100%% of %s", order)
    await store(1)
    workflow.logger.warning("50% of it")
    await asyncio.sleep(60)
    try:
        raise LookupError(order)
    except LookupError:
        workflow.logger.exception("failed", extra={"cents": 250})


def test_replay_logs_nothing_again(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    HandedOver(talks, "order-7").result()
    lines = ["100% of order-7", "50% of it", "failed"]
    assert [record.getMessage() for record in caplog.records] == [f"{line} run_id={RUN}" for line in lines]
    assert {record.funcName for record in caplog.records} == {"talks"}
    as_json = json.loads(JsonFormatter().format(caplog.records[1]))
    assert (as_json["event"], as_json["run_id"]) == ("workflow_log", RUN)
    caplog.clear()
    run(talks, "order-7")
    assert len(caplog.records) == 3


def test_logger_works_outside_of_a_workflow(caplog: pytest.LogCaptureFixture) -> None:
    workflow.logger.error("of a test")
    assert [record.getMessage() for record in caplog.records] == ["of a test"]


@workflow
async def rolls_over(waits: bool, cents: int = 0) -> int:
    deposits: list[int] = []

    @workflow.signal
    async def deposit(amount: int) -> None:
        nonlocal cents
        deposits.append(amount)
        cents += await store(amount)

    if cents:
        return cents
    await workflow.until(lambda: deposits)
    if waits:
        await workflow.until(workflow.all_handlers_finished)
    workflow.continue_as_new(waits, cents or -1)


@pytest.mark.parametrize(("waits", "result", "warnings"), [(True, 100, 0), (False, -1, 1)])
def test_continuing_as_new_before_the_handlers_end_is_reported(
    waits: bool, result: int, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    flow = start(rolls_over, waits)
    flow.signal("deposit", 100)
    assert flow.finish().result == result
    assert caplog.text.count("first await workflow.until(workflow.all_handlers_finished)") == warnings
