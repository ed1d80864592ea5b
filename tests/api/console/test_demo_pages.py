"""Checks of every page on the data of `tocsin dev --demo`: truth, accessibility, size and keyboard.

With UPDATE_SCREENSHOTS=1 the screenshots replace those of the manual.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from playwright.sync_api import Request, expect

from tests.api.console.accessibility import accessibility_faults
from tests.api.console.conftest import Console, User
from tests.support.paths import ROOT
from tocsin_cli.client import Client
from tocsin_cli.dev import demo as demo_data
from tocsin_cli.dev.target import Target

SIZE_LIMITS = {"document": 100_000, "script": 30_000, "stylesheet": 30_000}
LISTS = (
    "", "runs", "runs?tab=unresolved", "jobs", "workflows", "calendar", "delayed", "system", "search?q=order",
    "new-job", "start-workflow", "runs/unknown", "workflows?tab=stuck", "runs?tab=waiting",
)  # fmt: skip
JOBS = ("nightly-close", "transform", "nightly-close/edit", "nightly-close/run", "nightly-close/backfills")
RUNS = ("db-backup", "reconcile")
WORKFLOWS = ("order-1043", "onboarding-c-207", "invoice-7", "catalog-import")
_WITHOUT_PREFIX = (
    "(nodes, prefix) => nodes.forEach((node) => node.textContent = node.textContent.replaceAll(prefix, ''))"
)
_HIDDEN = "Object.defineProperty(document, 'hidden', { value: true })"  # hidden pages do not refresh
SCREENSHOTS = {
    "now": "",
    "jobs": "jobs",
    "calendar": "calendar",
    "workflow": "workflows/onboarding-c-207",
}


@pytest.fixture(scope="module")
def served(serve) -> Iterator[Console]:
    """Replace the shared platform by one with the demo data, after all its troubles have appeared."""
    target = Target("127.0.0.1", 0)
    with serve(TOCSIN_WORKFLOWS=demo_data.WORKFLOW_MODULE, PYTHONPATH=str(ROOT / "examples")) as console:
        platform = console.platform
        with Client(str(platform.client.base_url), token=console.tokens["admin"]) as client:
            demo_data.load(client, platform.database_url, f"http://127.0.0.1:{target.port}")

        def count(path: str) -> int:
            return len(platform.client.get(path).json()["items"])

        platform.wait(lambda: count("/workflows?stuck=true") == 2)
        platform.wait(lambda: count("/breaches?open=true") == 1)
        platform.wait_for_end(platform.client.get("/workflows/catalog-import").json()["runId"])
        yield console
    target.stop()


@pytest.fixture
def places(console: Console) -> list[str]:
    """Return the address of every kind of page."""
    client = console.platform.client
    runs = [client.get(f"/jobs/name:{name}/runs?limit=1").json()["items"][0]["runId"] for name in RUNS]
    runs += [client.get(f"/workflows/{name}").json()["runId"] for name in WORKFLOWS]
    return [*LISTS, *(f"jobs/{name}" for name in JOBS), *(f"runs/{run}" for run in runs)]


@pytest.mark.slow
def test_front_page_shows_every_kind_of_trouble(console: Console) -> None:
    page = console.open()
    for section, text in (
        ("Unresolved failures", "HTTP 401 from 127.0.0.1"),
        ("Unresolved failures", "KeyError in demo_workflows.checkout"),
        ("Stuck workflows", "the identity provider is down"),
        ("Stuck workflows", "refund-311"),
        ("Waiting", "bank-import is paused"),
        ("Waiting", "pool gpu"),
        ("Missed service levels", "settle"),
    ):
        expect(page.get_by_role("region", name=section)).to_contain_text(text)


@pytest.mark.slow
@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("quarter", range(4))
def test_pages_are_accessible_and_fit_a_narrow_screen(
    console: Console, places: list[str], quarter: int
) -> None:
    faults = {"login": accessibility_faults(console.open(role=None))}
    page = console.open()
    page.add_init_script(_HIDDEN)
    for place in places[quarter::4]:
        page.goto(console.url + place)
        faults[place] = accessibility_faults(page)
    assert {place: page_faults for place, page_faults in faults.items() if page_faults} == {}


@pytest.mark.slow
def test_pages_are_small_and_need_few_requests(console: Console, places: list[str]) -> None:
    page = console.open()
    requests: list[Request] = []
    page.on("request", requests.append)
    page.goto(console.url + "new-job")  # all pages have the same files
    files = {request.url: request.resource_type for request in requests}
    files |= {console.url + place: "document" for place in places}
    assert 2 <= len([kind for kind in files.values() if kind != "document"]) <= 3, files
    for url, kind in files.items():
        size = len(page.request.get(url).body())
        assert size <= SIZE_LIMITS.get(kind, 20_000), f"{url} has {size} bytes"


@pytest.mark.gate
@pytest.mark.long
def test_exception_of_a_workflow_is_reached_by_keyboard(console: Console) -> None:
    user = User(page := console.open(), "keyboard")
    user.use(page.get_by_role("link", name="order-1043"))
    expect(page.get_by_text("cents * RATES[currency]").first).to_be_visible()
    user.arrive("from the front page to the line of an exception", 1)


@pytest.mark.gate
@pytest.mark.long
def test_activity_has_its_name_and_links_to_its_workflow(console: Console) -> None:
    workflow = console.platform.client.get("/workflows/onboarding-c-207").json()["runId"]
    page = console.open(f"runs/{workflow}")
    page.get_by_role("link", name="verify_identity").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text("demo_workflows.verify_identity")
    page.get_by_role("link", name="onboarding-c-207").click()
    assert page.url.endswith(workflow)


@pytest.mark.long
def test_screenshots_of_the_manual_are_made(console: Console, tmp_path) -> None:
    images = ROOT / "docs" / "images"
    folder = images if os.environ.get("UPDATE_SCREENSHOTS") else tmp_path
    page = console.open(viewport={"width": 1280, "height": 860})
    page.add_init_script(_HIDDEN)
    for name, place in SCREENSHOTS.items():
        assert page.goto(console.url + place).ok
        page.locator("pre").evaluate_all(_WITHOUT_PREFIX, f"{ROOT}/")
        page.screenshot(path=folder / f"console-{name}.png")
    other_images = {"console-waiting.png"}  # made by test_waiting_runs.py, which has a backlog
    assert {image.name for image in images.glob("console-*.png")} - other_images == {
        f"console-{name}.png" for name in SCREENSHOTS
    }
