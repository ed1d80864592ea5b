"""Retries without a limit, deployments during an activity, and an end under steady signals, on real workers."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.databases import scalar
from tests.support.workflows import Shop, result

pytestmark = pytest.mark.slow
WORKER = {"TOCSIN_WORKFLOWS": "workflows.patient", "TOCSIN_DRAIN_TIMEOUT": "0"}


def start(shop: Shop, name: str, *args: Any) -> str:
    body = {"workflow": f"workflows.patient.{name}", "id": name, "args": args}
    return shop.platform.client.post("/workflows", json=body).json()["runId"]


@pytest.mark.long
def test_retries_continue_until_a_non_retryable_exception(shop: Shop) -> None:
    shop.worker(**WORKER)
    assert result(shop, start(shop, "fetching")) == ["permanent", "KeyError: 105"]
    assert scalar(shop.platform.database, "SELECT count(*) FROM attempts") <= 100


@pytest.mark.gate
@pytest.mark.ci_cases("2-expected0")
@pytest.mark.parametrize(("attempts", "expected"), [(2, [3, 1]), (1, "lease_expired")])
def test_deployment_costs_a_repeatable_activity_no_attempt(shop: Shop, attempts: int, expected: Any) -> None:
    run = start(shop, "copying", attempts)
    for _ in range(attempts):
        worker = shop.worker(**WORKER)
        worker.wait_for_line("copying$")
        shop.platform.wait(lambda: shop.platform.run(run)["reason"] == "sleeping")
        os.kill(worker.pid, signal.SIGTERM)
        worker.wait()
    shop.worker(**WORKER)
    assert result(shop, run) == expected


def test_size_of_a_result_counts_utf_8(shop: Shop) -> None:
    shop.worker(**WORKER)
    assert result(shop, start(shop, "reading", 2_000_000)) == 2_000_000


def test_workflow_ends_under_steady_signals_and_receives_all_accepted_ones(shop: Shop) -> None:
    shop.worker(**WORKER)
    run = start(shop, "auction")
    shop.platform.wait(lambda: shop.platform.run(run)["reason"] == "sleeping")

    def send_until_refused(workflow: str) -> int:
        for count in range(5000):
            response = shop.platform.client.post(f"/workflows/{workflow}/signal", json={"name": "bid"})
            if response.is_error:
                assert response.json()["code"] == "workflow_ended"
                return count
        raise AssertionError("the workflow has not ended")

    with ThreadPoolExecutor() as senders:  # only signals to a run ID share commits
        assert sum(senders.map(send_until_refused, [run, run, "auction"])) == result(shop, run)
