"""The page of delayed tasks."""

from __future__ import annotations

from playwright.sync_api import expect

from delayed.shop import make_app
from tests.api.console.accessibility import HOSTILE, accessibility_faults
from tests.api.console.conftest import TEAM, Console


def test_tasks_are_found_by_stamp_and_cancelled(console: Console, tmp_path) -> None:
    with make_app(console.platform.broker_url, team=TEAM) as app:
        for order in range(60):
            reminder = app.signature("mail.remind", [order], {"to": f"customer-{order}@example.com"})
            reminder.stamp(order=order)
            reminder.apply_async(countdown=3600 * (order + 1))
        hostile = app.send_task(HOSTILE, [HOSTILE], countdown=600, task_id="<b>/?&#", retries=2).id
    console.platform.wait(
        lambda: console.platform.client.get("/delayed-tasks", params={"taskId": hostile}).json()["items"]
    )
    page = console.open("delayed", role="editor")
    expect(page.get_by_role("row", name="mail.remind").first).to_contain_text("60")
    expect(page.get_by_role("link", name="More tasks")).to_be_visible()
    page.screenshot(path=tmp_path / "delayed.png")
    assert accessibility_faults(page) == []
    page.screenshot(path=tmp_path / "delayed-narrow.png")
    page.locator("table.runs .main a").first.click()
    expect(page.get_by_label("Task ID or stamp")).to_have_value(hostile)
    expect(page.locator("table.runs tbody tr")).to_have_count(1)
    assert page.evaluate("window.hacked") is None

    page.get_by_label("Task ID or stamp").fill("order=7")
    page.keyboard.press("Enter")
    page.get_by_role("row", name="customer-7@").get_by_role("checkbox").check()
    page.get_by_text("Cancel selected").click()
    page.get_by_role("button", name="Cancel tasks").click()
    expect(page.get_by_role("status")).to_have_text("Cancelled 1 task.")
    page.get_by_role("link", name="Cancelled").click()
    expect(page.get_by_role("row", name="customer-7@")).to_contain_text("Cancelled")
    expect(
        console.open("delayed", role="viewer").get_by_role("button", name="Cancel selected")
    ).to_be_disabled()
