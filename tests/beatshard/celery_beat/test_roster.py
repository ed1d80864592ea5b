"""The newest live beat of an app writes its entries again when newer ones have ended."""

from __future__ import annotations

import pytest

from beatshard.celery_beat.roster import Roster
from tocsin.store.shards import engine_for, parse_shards


@pytest.fixture
def start(database_url):
    def start_beat(namespace="default", app="shop", **written):
        roster = Roster(parse_shards(database_url).shards[0], namespace, app)
        roster.written = written
        roster.renew()
        return roster

    yield start_beat
    engine_for(database_url).dispose()


def test_only_the_newest_live_beat_takes_over_and_only_once(start):
    oldest, old, new, newest = start(), start(), start(report=True), start(report=False, invoices=False)
    start(namespace="web"), start(app="other")
    new.leave()
    assert [beat.check() for beat in (oldest, old, newest)] == [None] * 3
    newest.leave()
    assert oldest.check() is None
    takeover = old.check()
    assert takeover.written == {"report": True, "invoices": False}
    old.complete(takeover)
    assert old.check() is None


def test_beat_that_was_taken_for_ended_writes_its_entries_again(start):
    old, stalled = start(), start(report=True)
    stalled.leave()
    old.complete(old.check())
    assert stalled.check().written == {"report": False}
    assert old.check() is None
