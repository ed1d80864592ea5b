"""A worker keeps only live workflows, up to a limit in bytes."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from tests.support.table import Table
from tocsin import workflow
from tocsin.store.shards import parse_shards
from tocsin.workflows import codec
from tocsin_tasks.workflows import cache
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.workflow_code import WorkflowCode
from workflows.handover import HandedOver


@workflow
async def holding(rows: int, text: str = "") -> int:
    table = [{"text": f"{number:1000}"} for number in range(rows)]
    await asyncio.sleep(1)
    return len(table)


@pytest.mark.parametrize(
    ("args", "status", "kept"),
    [
        ([0], "scheduled", [True, True, True]),
        ([0], "succeeded", [False, False, False]),
        ([1000], "scheduled", [False, True, True]),
        ([10_000], "scheduled", [False, False, True]),
        ([0, "x" * 1_200_000], "scheduled", [False, True, True]),
    ],
)
def test_ended_and_oldest_workflows_are_evicted(
    table: Table, database_url, monkeypatch, args, status, kept
) -> None:
    monkeypatch.setattr(cache, "MAX_BYTES", 3_000_000)
    job = table.job("http://target.example/")
    keys = [table.run(job, status=status) for _ in kept]
    executions = [HandedOver(holding, *args).execution for _ in kept]

    async def main() -> list[bool]:
        code, journal = WorkflowCode(codec.load("")), Journal(parse_shards(database_url).shards[0])
        workflows = cache.WorkflowCache(code, lambda _: journal)
        for key, execution in zip(keys, executions, strict=True):
            confirm = workflows.put(key, execution)
            confirm()
        await workflows.sweep(inf)
        await journal.close()
        code.close()
        return [workflows.take(key) is not None for key in keys]

    assert asyncio.run(main()) == kept
