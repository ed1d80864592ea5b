"""A value between local activities is encoded once and decoded once, and each receiver has its own copy."""

import pytest


@pytest.mark.slow
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_result_and_argument_are_each_encoded_and_decoded_once(incidents):
    incidents.worker(TOCSIN_WORKFLOWS="workflows.counted")
    run_id = incidents.post("", workflow="workflows.counted.ship", id="parcel", args=["parcel"])["runId"]
    assert incidents.outcome(run_id) == [["fragile", "shipped"]]
    assert incidents.ledger("parcel").lines() == ["encoded", "decoded"] * 2
    events = [
        event["data"] for event in incidents.platform.client.get("/workflows/parcel/history").json()["items"]
    ]
    assert events[2]["result"] == events[3]["args"][0] == {"tag": "parcel", "notes": [["fragile"]]}
