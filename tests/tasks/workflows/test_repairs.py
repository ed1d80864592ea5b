"""A reset after a bug continues with corrected code, repeats no payment and loses no signal."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.workflows import Shop
from tests.tasks.workflows.results import result_of

pytestmark = [pytest.mark.slow, pytest.mark.gate]


OLD = {"TOCSIN_WORKFLOWS": "workflows.repairs"}
NEW = {**OLD, "SHOP_RELEASE": "new"}
INTERRUPTED = "it was interrupted when its workflow ended and must not be repeated; it may have taken effect"


def _post(shop: Shop, path: str, **body: Any) -> str:
    return str(shop.platform.client.post(f"/workflows{path}", json=body).raise_for_status().json()["runId"])


def _start(shop: Shop, name: str, *args: Any, **more: Any) -> str:
    return _post(shop, "", workflow=f"workflows.repairs.{name}", args=args, **more)


def _wait_until_asleep(shop: Shop, run: str) -> None:
    shop.platform.wait(lambda: shop.platform.run(run)["reason"] == "sleeping")


def _repaired(shop: Shop, old_worker: Any, run: str) -> Any:
    """Wait for the failure, replace the worker, reset the workflow, and return its result."""
    assert "KeyError" in shop.platform.wait_for_end(run)["error"]
    old_worker.kill()
    shop.receiver.release()
    new = _post(shop, f"/{run}/reset")
    shop.worker(**NEW)
    return result_of(shop.platform.wait_for_end(new))


def _calls(shop: Shop) -> list[str]:
    return [request.path for request in shop.receiver.requests() if request.path != "/release"]


@pytest.mark.ci_cases("transfer-False")
@pytest.mark.parametrize(("name", "argument"), [("transfer", False), ("transfer", True), ("parent", 1)])
def test_transfer_continues_after_its_debit(shop: Shop, name: str, argument: Any) -> None:
    assert _repaired(shop, shop.worker(**OLD), _start(shop, name, argument)) == "/ok?credit"
    assert _calls(shop) == ["/ok?debit", "/ok?credit"]


@pytest.mark.parametrize(
    ("what", "in_group", "result", "calls"),
    [
        ("pay", False, INTERRUPTED, ["/hold"]),
        ("notify", True, "/hold", ["/hold", "/hold"]),
        ("child", False, "/hold", ["/ok?debit", "/hold", "/hold"]),
    ],
)
def test_work_in_progress_is_repeated_only_with_its_idempotency_key(
    shop: Shop, what: str, in_group: bool, result: str, calls: list[str]
) -> None:
    worker, run = shop.worker(**OLD), _start(shop, "meanwhile", what, in_group)
    shop.platform.wait(lambda: "/hold" in _calls(shop))
    shop.platform.wait(lambda: _count(shop, "task_kind = 'activity' AND status = 'running'"))
    _post(shop, f"/{run}/signal", name="proceed")
    assert _repaired(shop, worker, run) == result
    assert _calls(shop) == calls
    assert len({request.key for request in shop.receiver.requests() if request.path == "/hold"}) == 1


def _count(shop: Shop, condition: str) -> int:
    return len(shop.platform.database.execute(f"SELECT 1 FROM runs WHERE {condition}".encode()).fetchall())


def test_result_that_the_failed_run_has_not_read_is_used(shop: Shop) -> None:
    worker, run = shop.worker(**OLD), _start(shop, "meanwhile", "pay", False)
    shop.platform.wait(lambda: "/hold" in _calls(shop))  # a pause would hold an activity that has not begun
    _wait_until_asleep(shop, run)
    _post(shop, f"/{run}/pause")
    _post(shop, f"/{run}/signal", name="proceed")
    shop.receiver.release()
    shop.platform.wait(lambda: _count(shop, "task_kind = 'activity' AND status = 'succeeded'"))
    _post(shop, f"/{run}/resume")
    assert _repaired(shop, worker, run) == "/hold"
    assert _calls(shop) == ["/hold"]


def _send_four_signals(shop: Shop, run: str) -> None:
    _wait_until_asleep(shop, run)
    _post(shop, f"/{run}/pause")
    for number in (1, 2, 3, 4):
        _post(shop, f"/{run}/signal", name="put", args=[number])


def test_signals_after_the_failure_reach_the_new_run(shop: Shop) -> None:
    worker, run = shop.worker(**OLD), _start(shop, "collects")
    _send_four_signals(shop, run)
    _post(shop, f"/{run}/resume")
    assert _repaired(shop, worker, run) == [1, 2, 3, 4]


def test_unread_signals_of_a_live_workflow_survive_two_resets(shop: Shop) -> None:
    worker, run = shop.worker(**OLD), _start(shop, "collects")
    _send_four_signals(shop, run)
    worker.kill()
    third = _post(shop, f"/{_post(shop, f'/{run}/reset')}/reset")
    shop.worker(**NEW)
    assert result_of(shop.platform.wait_for_end(third)) == [1, 2, 3, 4]


def test_signals_after_the_failure_reach_the_next_attempt(shop: Shop) -> None:
    shop.worker(**OLD)
    run = _start(shop, "collects", retryPolicy={"maxAttempts": 2, "initial": "0s"})
    _send_four_signals(shop, run)
    _post(shop, f"/{run}/resume")
    for number in (5, 6):
        _post(shop, f"/{run}/signal", name="put", args=[number])
    assert result_of(shop.platform.wait_for_end(run)) == [3, 4, 5, 6]


def test_child_is_reset_through_its_parent(shop: Shop) -> None:
    shop.worker(**OLD)
    shop.platform.wait_for_end(_start(shop, "parent", 0, id="order-7"))
    refused = shop.platform.client.post("/workflows/order-7%2F1/reset", json={}).json()
    assert (refused["code"], refused["fix"][:34]) == ("no_reset_point", "reset the workflow that started it")
