"""A failed workflow continues from its failure; starting it over shows what is repeated, and asks first."""

from __future__ import annotations

import re
from collections.abc import Iterator
from uuid import uuid4

import pytest
from playwright.sync_api import Page, expect

from tests.api.console.conftest import Console
from tests.support.paths import APPS
from workflows.charges import LIST_AS_DEAD


@pytest.fixture
def failed(console: Console) -> Iterator[tuple[str, str]]:
    """Provide the ID and the run of a workflow that has failed after two activities."""
    worker = console.platform.worker(
        TOCSIN_WORKFLOWS="workflows.charges",
        SHOP_URL=console.receiver.url,
        PYTHONPATH=str(APPS),
        TOCSIN_POOLS="charges",
    )
    order = f"order-{uuid4().hex[:8]}"
    body = {"workflow": "workflows.charges.charge_then_fail", "args": [order], "id": order, "pool": "charges"}
    run = console.platform.client.post("/workflows", json=body).json()["runId"]
    assert console.platform.wait_for_end(run)["status"] == "failed"
    console.platform.database.execute(LIST_AS_DEAD, (order,))
    yield order, run
    console.platform.client.delete(f"/jobs/name:{order}?runs=cancel")
    worker.kill()


def _charges(console: Console, order: str) -> int:
    """Wait for the end of the workflow, and return how often it has charged."""
    console.platform.wait_for_end(console.platform.client.get(f"/workflows/{order}").json()["runId"])
    return sum(order in str(request) for request in console.receiver.requests())


def test_main_button_continues_without_repeating(console: Console, failed: tuple[str, str]) -> None:
    order, run = failed
    page = console.open(f"runs/{run}")
    expect(page.locator(".title .primary")).to_have_text("Continue from the failure", timeout=1000)
    page.locator(".title .primary").click()
    expect(page).not_to_have_url(re.compile(run))
    assert _charges(console, order) == 2
    assert run not in console.platform.client.get("/dead-letters").text


def _retry(console: Console, way: str, order: str, run: str) -> Page:
    page = console.open({"run": f"runs/{run}", "now": ""}.get(way, f"runs?tab=failed&name={order}"))
    if way == "run":
        page.locator(".title form[action$=retry] button").click()
    elif way == "selected":
        page.get_by_label("Select all runs").check()
        page.get_by_role("button", name="Retry selected").click()
    else:
        group = page.locator("#reason-raised" if way == "now" else ".batch")
        group.locator("summary", has_text="Retry").click()
        group.get_by_role("button", name="Retry 1 run").click()
    return page


@pytest.mark.parametrize("way", ["run", "selected", "all", "now"])
def test_starting_over_asks_first(console: Console, failed: tuple[str, str], way: str) -> None:
    order, run = failed
    page = _retry(console, way, order, run)
    assert _charges(console, order) == 2
    expect(page.get_by_role("row", name="workflows.charges.charge")).to_contain_text("2", timeout=3000)
    page.get_by_role("button", name="Start over").click()
    expect(page.get_by_role("heading", name="Start 1 workflow over?")).to_be_hidden()
    assert _charges(console, order) == 4
