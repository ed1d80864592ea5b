"""Notifications of two teams with the same home partition, channels and causes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from uuid import uuid4

from tests.api.teams import OTHER_TEAM, TEAMS, colliding_name, other_team
from tests.support.api import Api
from tests.support.node_and_worker import MINUTE
from tests.support.run_rows import run_of
from tocsin.config.settings import Settings
from tocsin.ids import format_job_id
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications import channels, events, records

SHARD = uuid4()
PAST = datetime(2026, 3, 1, tzinfo=UTC)


def add_event(
    api: Api, team: str, cause: str = "timeout", *, at: datetime = PAST, is_lasting: bool = False
) -> None:
    """Store the failure of a job that is named after its team."""
    event = events.Event(
        channel="alerts", cause=cause, job_id=uuid4(), name=team, since=at, scheduled_at=at, stands_for=None,
        kind="failure", error=None, events=1, late_starts=0, late_successes=0, closing=True, is_lasting=is_lasting,
    )  # fmt: skip
    records.add(api.db, team, SHARD, at + timedelta(microseconds=is_lasting), [event], at)


def test_events_and_channels_are_read_by_team(api: Api, settings: Settings) -> None:
    channel = colliding_name("alerts")
    with other_team(api, settings) as other:
        other.job(channel, task={"notice": {"webhook": "http://127.0.0.1:1/"}})
        own_id, _ = (team.job(notify=channel)["jobId"] for team in (api, other))
    run_of(api, "nightly", "failed", 5, "timeout")  # one for each team
    assert events.teams(api.db) == list(TEAMS)
    batch = events.next_batch(api.db, "default")
    own_events = events.of_batch(api.db, "default", batch)
    events.delete_batch(api.db, "default", batch)
    assert events.teams(api.db) == [OTHER_TEAM]
    assert [format_job_id(event.job_id) for event in own_events] == [own_id]
    assert [channels.get(api.db, team, channel) is not None for team in TEAMS] == [False, True]


def test_notices_of_the_same_channel_and_cause_are_separate(api: Api) -> None:
    add_event(api, OTHER_TEAM)
    add_event(api, "default")
    assert api.rows("SELECT count(DISTINCT key) FROM notices") == [(2,)], (
        "receivers merge messages by their key"
    )

    homes = [home_of("default")]
    (own,) = (notice for notice in records.due(api.db, homes) if notice.namespace == "default")
    records.assign(api.db, own, PAST, PAST, with_held=False)
    assert [notice.names for notice in records.present(api.db, "default", "alerts", PAST)] == [["default"]]
    assert records.present(api.db, OTHER_TEAM, "alerts", PAST) == []
    records.delivered(api.db, own, PAST)

    (own_job,) = (job for job in records.affected(api.db, homes) if job.namespace == "default")
    add_event(api, OTHER_TEAM, is_lasting=True)
    unreported = api.rows("SELECT namespace FROM notice_jobs WHERE look_at = 'infinity'")
    assert unreported == [(OTHER_TEAM,)], "the message of `default` has not reported this event"
    records.looked(api.db, "default", [own_job], {own_job: "recovered"}, PAST)
    assert api.rows("SELECT namespace FROM notices WHERE ended_at IS NOT NULL") == [("default",)]


def test_teams_take_turns(api: Api) -> None:
    for minutes, team in enumerate(("default", "default", OTHER_TEAM)):
        add_event(api, team, f"cause {minutes}", at=PAST + minutes * MINUTE)
    assert [notice.namespace for notice in records.due(api.db, [home_of("default")])] == [*TEAMS, "default"]
