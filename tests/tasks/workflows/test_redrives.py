"""Redrives of the failed workflows of a job."""

import pytest

from tests.tasks.workflows.results import result_of

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_redrive_executes_the_corrected_function_and_arguments(shop):
    shop.worker()
    client, run = shop.platform.client, shop.start("breaks", 7)
    assert shop.platform.wait_for_end(run)["status"] == "failed"
    task = {"workflow": {"name": "workflows.shop.count", "args": [2]}}
    client.patch(f"/jobs/{shop.started[0]}", json={"task": task}).raise_for_status()
    client.post("/dead-letters/redrive", json={"runIds": [run]}).raise_for_status()
    assert result_of(shop.platform.wait_for_end(run)) == 2
    (listed,) = client.get("/workflows").json()["items"]
    assert listed["workflow"] == "workflows.shop.count"
