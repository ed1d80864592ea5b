"""Backfills: which scheduled times they run, how often, and which they skip."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.api.teams import listed
from tests.support.api import Api, problem
from tests.support.node_and_worker import MINUTE, World
from tocsin.ids import format_backfill_id
from tocsin.store.attempts.records import Ending
from tocsin.store.backfills import steps

HOUR = timedelta(hours=1)


@pytest.fixture
def world(api: Api) -> World:
    return World(api)


def hourly(world: World, times: int, **more: Any) -> tuple[str, list[datetime]]:
    """Create an old job; return it with its latest scheduled times, none of which has run."""
    last = world.now() - MINUTE
    job = world.job(schedule={"every": "1h", "anchor": last.isoformat()}, **more)
    return job, [last - n * HOUR for n in reversed(range(times))]


def put_run(world: World, job: str, at: datetime, status: str) -> None:
    """Write a run as nodes and workers would have."""
    world.db.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,"
        " reason, finished_at, attempt_started_at, started_at)"
        " SELECT partition_id, job_id, %s, %s, 'schedule', %s, 1, tier, task_kind, %s, %s, %s, %s FROM jobs"
        " WHERE job_id = %s",
        (
            at,
            status,
            int(status != "skipped"),
            "timeout" if status == "failed" else None,
            at,
            at,
            at,
            job[4:],
        ),
    )


def start(world: World, job: str, times: list[datetime], dry: bool = False, **more: Any) -> dict[str, Any]:
    body = {"from": times[0].isoformat(), "to": times[-1].isoformat(), **more}
    answer = world.api.http.post(
        f"/jobs/{job}/backfills", json=body, params={"dryRun": "true"} if dry else {}
    )
    assert answer.status_code == (200 if dry else 201), answer.text
    result: dict[str, Any] = answer.json()
    return result


def get(world: World, backfill: dict[str, Any]) -> dict[str, Any]:
    result: dict[str, Any] = world.api.http.get(f"/backfills/{backfill['backfillId']}").json()
    return result


@pytest.mark.parametrize(
    ("again", "repeated"),
    [("none", "skipped"), ("failed", "skipped failed"), ("all", "skipped failed succeeded")],
)
def test_backfill_runs_missing_times_and_repeats_on_request(world: World, again: str, repeated: str) -> None:
    job, times = hourly(world, 5)
    for at, status in zip(times, ("succeeded", "failed", "skipped"), strict=False):
        put_run(world, job, at, status)
    planned = start(world, job, times, dry=True, again=again)
    expected = 2 + len(repeated.split())
    assert planned["outcomes"] == {"succeeded": 1, "failed": 1, "skipped": 1, "never": 2}
    assert (planned["total"], planned["backfillId"], len(planned["times"])) == (expected, None, expected)
    assert world.api.rows("SELECT count(*) FROM backfills") == [(0,)]
    backfill = start(world, job, times, again=again)
    assert world.step() == expected
    claimed = {claim.scheduled_at: claim for claim in world.finish_all(job)}
    assert set(claimed) == {datetime.fromisoformat(time["nominalTime"]) for time in planned["times"]}
    # Only a run that had succeeded needs a new key, because its target would reject the old one.
    assert {at for at, claim in claimed.items() if claim.repeats} == ({times[0]} if again == "all" else set())
    # Backfill runs are late on purpose, which must not look like a slow cluster.
    assert all(claim.late_on_purpose for claim in claimed.values())
    runs = world.api.http.get(f"/jobs/{job}/runs", params={"origin": "backfill"}).json()["items"]
    assert [run["latenessSec"] for run in runs] == [None] * expected
    assert world.step() == 0
    ended = get(world, backfill)
    assert (ended["state"], ended["succeeded"], ended["failed"], ended["running"]) == (
        "ended",
        expected,
        0,
        0,
    )
    rows = world.api.rows("SELECT DISTINCT status FROM runs WHERE job_id = %s", job[4:])
    assert ("failed",) in rows if again == "none" else rows == [("succeeded",)]
    assert world.api.rows("SELECT count(*) FROM runs WHERE job_id = %s", job[4:]) == [(5,)]


def test_time_older_than_the_history_runs_now_with_its_original_time(world: World) -> None:
    job, (last,) = hourly(world, 1)
    first = last - timedelta(days=400)
    backfill = start(world, job, [first, first + HOUR])
    assert (backfill["outcomes"], backfill["total"]) == ({"unknown": 2}, 2)
    assert world.step() == 2
    claimed = world.finish_all(job)
    assert [claim.scheduled_at for claim in claimed] == [first, first + HOUR]
    assert all(world.now() - claim.lease.key.scheduled_at < HOUR for claim in claimed)
    assert world.step() == 0


@pytest.mark.slow
def test_backfill_started_in_a_pause_runs_and_an_edit_changes_no_times(world: World) -> None:
    job, times = hourly(world, 3)
    world.api.http.post(f"/jobs/{job}/pause")
    backfill = start(world, job, times, max=1)
    assert world.step() == 1
    world.change(job, schedule="@yearly", tier="critical")
    world.fire()  # sends the queued run to the new tier
    for _ in times:
        assert len(world.finish_all(job)) == 1
        world.step()
    assert get(world, backfill)["succeeded"] == 3


@pytest.mark.slow
def test_runs_on_time_are_not_skipped_and_precede_the_next_time_of_a_backfill(world: World) -> None:
    job, times = hourly(world, 4, concurrency="skip")
    start(world, job, times)
    assert (world.step(), world.step()) == (1, 0)
    world.db.execute("UPDATE runs SET started_at = now()")  # a run that has begun keeps its place
    world.db.execute("UPDATE triggers SET scheduled_at = %s, fire_at = %s", (times[-1] + MINUTE, times[-1]))
    world.fire()
    on_time = "SELECT status FROM runs WHERE origin = 'schedule'"
    assert world.api.rows(on_time) == [("waiting",)]
    assert len(world.finish_all(job)) == 1
    world.fire()
    assert world.api.rows(on_time) == [("queued",)]
    # That run now waits for a worker, so another job's backfill continues with one run at a time.
    world.db.execute("UPDATE runs SET fired_at = fired_at - interval '1 minute' WHERE origin = 'schedule'")
    assert (world.step(), world.step()) == (1, 0)
    other, times = hourly(world, 4)
    start(world, other, times)
    assert (world.step(), world.step()) == (1, 0)
    assert len(world.finish_all(job)) == 1
    assert world.api.rows(on_time) == [("succeeded",)]
    assert world.step() == 3


@pytest.mark.slow
def test_ten_consecutive_failures_pause_the_backfill(world: World) -> None:
    job, times = hourly(world, 12)
    world.change(job, retryPolicy={"maxAttempts": 1})
    backfill = start(world, job, times, max=10)
    assert world.step() == 10
    world.finish_all(job, Ending.FAILED)
    assert world.step() == 0
    paused = get(world, backfill)
    assert (paused["state"], paused["failed"], paused["reason"]) == ("paused", 10, "10 runs in a row failed")
    world.api.http.post(f"/backfills/{backfill['backfillId']}/resume")
    assert world.step() == 2


@pytest.mark.slow
def test_after_a_cancellation_nothing_of_it_runs(world: World) -> None:
    job, times = hourly(world, 9)
    backfill = start(world, job, times, max=3)
    path = f"/backfills/{backfill['backfillId']}"
    assert world.step() == 3
    assert world.api.http.post(f"{path}/pause", json={"reason": "audit"}).json()["reason"] == "audit"
    world.finish_all(job)
    assert world.step() == 0
    world.api.http.post(f"{path}/resume")
    assert world.step() == 3
    assert world.api.http.post(f"{path}/cancel").json()["state"] == "cancelled"
    assert (world.step(), world.finish_all(job)) == (0, [])
    rows = world.api.rows("SELECT status, count(*) FROM runs GROUP BY 1 ORDER BY 1")
    assert rows == [("cancelled", 3), ("succeeded", 3)]
    ended = get(world, backfill)
    assert (ended["succeeded"], ended["failed"], ended["cancelled"]) == (3, 0, 3)
    assert ended["endedAt"] is not None
    problem(world.api.http.post(f"{path}/resume"), 409, "backfill_final")
    start(world, job, times)  # the range is free again
    assert [item["state"] for item in world.api.http.get("/backfills").json()["items"]] == [
        "running",
        "cancelled",
    ]


def test_node_that_lost_the_partition_and_a_deleted_job_start_nothing(world: World) -> None:
    job, times = hourly(world, 3)
    backfill = start(world, job, times)
    stale = dict(world.owned)
    world.take("beat-2")
    (opened,) = steps.open_backfills(world.db, list(stale))
    result = steps.step(world.db, stale, *opened, timedelta(days=30), world.shards)
    assert (result.started, result.fenced) == (0, [opened[0]])
    world.api.http.delete(f"/jobs/{job}")
    assert world.step() == 0
    assert get(world, backfill)["reason"] == "the job was deleted"


def test_impossible_backfill_is_rejected(world: World) -> None:
    job, times = hourly(world, 3)
    path = f"/jobs/{job}/backfills"

    def refused(code: str, pointer: str | None, status: int = 422, **body: Any) -> str:
        answer = world.api.http.post(path, json=body)
        return str(problem(answer, status, code, pointer)["detail"])

    at, tomorrow = times[0].isoformat(), f"{world.now() + timedelta(days=1):%Y-%m-%d}"
    refused("validation", "#/to", **{"from": at, "to": tomorrow})
    refused("validation", "#/to", **{"from": times[1].isoformat(), "to": at})
    refused("validation", "#/from", **{"from": (times[0] + MINUTE).isoformat()})
    refused("validation", "#/from", **{"from": "soon"})
    refused("validation", "#/max", **{"from": at, "max": 0})
    start(world, job, times[:2])
    refused("backfill_exists", None, 409, **{"from": times[1].isoformat(), "to": times[2].isoformat()})
    path = f"/jobs/{world.job()}/backfills"
    refused("validation", "#", **{"from": at})


def test_date_is_a_whole_day_of_the_jobs_zone(world: World) -> None:
    """Also when the clock changes: the day of the change has 23 hours."""
    job = world.job(schedule={"every": "1h", "timeZone": "Europe/Berlin"})
    body = {"from": "2025-03-30", "to": "2025-03-31"}
    planned = world.api.http.post(f"/jobs/{job}/backfills?dryRun=true", json=body).json()
    assert planned["total"] == 47
    assert [planned["times"][n]["localTime"] for n in (0, 1, 2, -1)] == [
        "2025-03-30T00:00:00+01:00", "2025-03-30T01:00:00+01:00", "2025-03-30T03:00:00+02:00",
        "2025-03-31T23:00:00+02:00",
    ]  # fmt: skip


def test_present_day_counts_until_now(world: World) -> None:
    job, _ = hourly(world, 1)
    yesterday, today, tomorrow = (f"{world.now() + timedelta(days=n):%Y-%m-%d}" for n in (-1, 0, 1))
    path, dry = f"/jobs/{job}/backfills", {"dryRun": "true"}
    answer = world.api.http.post(path, json={"from": yesterday, "to": today}, params=dry)
    assert answer.status_code == 200, answer.text
    refused = world.api.http.post(path, json={"from": yesterday, "to": tomorrow}, params=dry)
    assert refused.json()["errors"][0]["code"] == "future"


@pytest.mark.slow
def test_backfills_belong_to_a_team_and_teams_take_turns(
    world: World, other: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    own_ids = [start(world, *hourly(world, 2))["backfillId"] for _ in range(2)]
    their_world = World(other)
    their_id = start(their_world, *hourly(their_world, 2))["backfillId"]
    assert listed(other, "/backfills", "backfillId") == [their_id]
    problem(other.http.get(f"/backfills/{own_ids[0]}"), 404, "not_found")
    problem(other.http.post(f"/backfills/{own_ids[0]}/cancel"), 404, "not_found")
    monkeypatch.setattr(steps, "MAX_OPEN_BACKFILLS", 2)
    next_ids = [backfill_id for _, backfill_id in steps.open_backfills(world.db, list(world.owned))]
    assert their_id in map(format_backfill_id, next_ids)


@pytest.mark.slow
def test_backfill_yields_only_to_runs_that_wait_for_the_limit_of_its_team(world: World, other: Api) -> None:
    concurrency, their_world = {"key": "db", "max": 5}, World(other)
    their_world.due(concurrency=concurrency)
    their_world.fire()  # the run waits for a permit
    job_ids = []
    for team_world in (world, their_world):
        job_id, times = hourly(team_world, 3, concurrency=concurrency)
        start(team_world, job_id, times, max=3)
        job_ids.append(job_id)
    their_world.step()
    assert [
        len(listed(team, f"/jobs/{job_id}/runs", "runId"))
        for team, job_id in zip((world.api, other), job_ids, strict=True)
    ] == [3, 1]
