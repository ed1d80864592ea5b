"""Selection of child workflows by their IDs and numbers."""

from __future__ import annotations

import pytest

from tests.support.api import Api
from tests.support.simulated_workflows import Workflows, child, key_from


@pytest.mark.parametrize("parent_id", ["order", "order%2Fcart"])
def test_number_selects_the_child_that_was_started_after_a_reset(api: Api, parent_id: str) -> None:
    world = Workflows(api)
    parent = world.start("order")
    if parent_id != "order":
        (parent,) = world.request(parent, child(id="cart", awaited=False, onParentEnd="abandon"))
    world.request(parent, child())
    for _ in range(2):
        api.http.post(f"/workflows/{parent}/signal", json={"name": "wake"}).raise_for_status()
        world.fail(parent)
        parent = key_from(api.http.post(f"/workflows/{parent}/reset", json={}).json()["runId"])
        (newest,) = world.request(parent, child(), first=5)
        assert api.http.get(f"/workflows/{parent_id}%2F5").json()["runId"] == str(newest)


def test_id_of_a_child_takes_precedence_over_a_number(api: Api) -> None:
    world = Workflows(api)
    named, _ = world.request(world.start("order"), child(id="2"), child())
    assert api.http.get("/workflows/order%2F2").json()["runId"] == str(named)
