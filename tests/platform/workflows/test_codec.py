"""Codec: the database contains no readable arguments, messages or results of workflows."""

from __future__ import annotations

import json

import pytest

from tests.support.workflows import Shop
from tocsin.errors import InvalidError
from tocsin.workflows.codec import Values, load
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.testing import START
from workflows.shop import codec

VALUES = Values(codec)


def test_sealed_values_are_opened_and_others_unchanged() -> None:
    for value in (None, 7, "tea", {"a": [1, None]}):
        assert VALUES.open(VALUES.seal(value)) == value
        assert VALUES.open(value) == value
        assert Values().seal(value) == value
    assert "tea" not in json.dumps(VALUES.seal("tea"))


def test_unknown_codec_is_reported() -> None:
    with pytest.raises(InvalidError, match=r"cannot be imported.*write module:object"):
        load("workflows.shop:no_such")


@pytest.mark.slow
def test_database_contains_no_plain_text(shop: Shop) -> None:
    shop.worker(TOCSIN_WORKFLOW_CODEC="workflows.shop:codec")
    body = {"workflow": "workflows.shop.secretive", "args": [VALUES.seal("tea-leaves")], "id": "s"}
    run = shop.platform.client.post("/workflows", json=body).json()
    message = {"name": "say", "args": [VALUES.seal("tea-pot")]}
    assert shop.platform.client.post("/workflows/s/signal", json=message).status_code == 202
    ended = shop.platform.wait_for_end(run["runId"])
    assert ended["status"] == "succeeded", ended["error"]
    assert VALUES.open(json.loads(ended["output"]["text"])) == "tea-leavestea-leaves2tea-pot"
    for table in ("runs", "jobs", "workflow_events", "workflow_inbox", "run_outputs"):
        matching_rows = shop.platform.database.execute(
            f"SELECT count(*) FROM {table} x WHERE x::text LIKE '%tea-%' OR x::text LIKE '%{b'tea-'.hex()}%'"  # type: ignore[arg-type]
        ).fetchone()
        assert matching_rows == (0,), table


def test_updates_that_wait_for_the_next_chapter_are_sealed() -> None:
    continued = Event(kind=Kind.CONTINUED, at=START, data={"updates": [{"name": "add", "args": ["tea"]}]})
    assert "tea" not in json.dumps(VALUES.sealed(continued).data)
    assert VALUES.opened(VALUES.sealed(continued)) == continued
