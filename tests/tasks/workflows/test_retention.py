"""Workflows that are older than the retention, with a real node and worker."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from beatshard.services.retention import Retention
from tests.support.workflows import Shop
from tocsin.config.settings import Settings


@pytest.mark.slow
@pytest.mark.layouts("command")  # needs other kinds of tasks
def test_workflow_is_usable_for_the_retention_after_its_end(shop: Shop) -> None:
    platform, client = shop.platform, shop.platform.client
    shop.worker()
    then = {"nominalTime": (datetime.now(UTC) - timedelta(days=29)).isoformat()}
    task = {"workflow": {"name": "workflows.shop.approval", "args": ["7"]}}
    client.post("/jobs", json={"name": "long", "task": task}).raise_for_status()
    platform.create("short", f"{shop.receiver.url}/status/200")
    long, short = (
        client.post(f"/jobs/name:{name}/runs", json=then).json()["runId"] for name in ("long", "short")
    )
    platform.wait_for_end(short)
    platform.database.execute("UPDATE runs SET finished_at = scheduled_at WHERE task_kind = 'http'")
    settings = Settings(database_url=platform.database_url, retention_days=27, output_days=1)
    maintenance = Retention([], settings)

    def has_removed_short() -> bool:  # a busy table is left for the next round
        maintenance.maintain(settings.shards.shards[0])
        return not client.get(f"/runs/{short}").is_success

    platform.wait(has_removed_short)
    client.post("/workflows/long/signal", json={"name": "decide", "args": ["yes"]}).raise_for_status()
    assert platform.wait_for_end(long)["status"] == "succeeded"
    history = client.get("/workflows/long/history").json()
    assert has_removed_short()
    assert client.get("/workflows/long").json()["output"]["text"] == '"7: yes"'
    assert client.get("/workflows/long/history").json() == history
    assert [item["runId"] for item in client.get("/workflows").json()["items"]] == [long]
    reset = client.post(f"/workflows/{long}/reset", json={}).raise_for_status().json()
    assert platform.wait_for_end(reset["runId"])["status"] == "succeeded"
    client.post(f"/runs/{long}/retry").raise_for_status()
