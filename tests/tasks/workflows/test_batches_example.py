"""`examples/batches.py` on real services, with a worker that is killed in the middle."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.workflows import Shop
from tocsin.client import Client

EXAMPLE = {"TOCSIN_WORKFLOWS": "batches", "PYTHONPATH": str(ROOT / "examples")}


@pytest.mark.long
@pytest.mark.parametrize("total", [20_000, pytest.param(100_000, marks=pytest.mark.long)])
def test_every_item_gets_its_outcome_in_a_bounded_history(shop: Shop, tmp_path: Path, total: int) -> None:
    report = tmp_path / "report.txt"
    # Each hundred items take two activities, so the worker dies after about a third of them.
    worker = shop.worker(**EXAMPLE, TOCSIN_CRASH_AT=f"activity-returned:{total // 150}")
    with Client(str(shop.platform.client.base_url)) as client:
        run = client.start_workflow("batches.process_all", total, str(report))
        assert worker.wait() == -signal.SIGKILL
        assert 0 < len(report.read_text().splitlines()) < total
        shop.worker(**EXAMPLE)
        assert run.result() == {
            "last_item": total,
            "succeeded": total - total // 1000,
            "failed": total // 1000,
        }
    assert {line.partition(":")[0] for line in report.read_text().splitlines()} == {
        f"{item} ok" if item % 1000 else f"{item} failed" for item in range(1, total + 1)
    }
    ((events,),) = shop.platform.database.execute("SELECT count(*) FROM workflow_events")
    assert events < 1000
