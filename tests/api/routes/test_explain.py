"""Each situation of a scheduled time, set up as nodes, workers and users would, has its own explanation."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta

import pytest
from starlette.testclient import TestClient

from tests.api.teams import colliding_name
from tests.support.api import TASK, Api, problem
from tests.support.node_and_worker import MINUTE, Asked, World
from tocsin.config.settings import Settings
from tocsin.ids import parse_job_id, parse_run_id
from tocsin.model.access import Role
from tocsin.model.policy import WaitingRun
from tocsin.model.status import Reason
from tocsin.model.tasks.celery_task import MISSED_IN_OUTAGE
from tocsin.store.access import tokens
from tocsin.store.attempts.records import Ending
from tocsin.store.concurrency import permits
from tocsin.store.run_sql import accounts
from tocsin.store.shards import engine_for, transactions
from tocsin.store.triggers import partitions
from tocsin_api.app import create_app
from tocsin_api.auth.tokens import _cache

_MOVE_TRIGGER = "UPDATE triggers SET fire_at = fire_at + %s WHERE job_id = %s"
AHEAD = 2035  # a year whose clock changes are in the future


Situation = Callable[[World], Asked]
SITUATIONS: list[tuple[str, str, Situation]] = []


def situation(code: str, words: str) -> Callable[[Situation], Situation]:
    """Register a situation with its expected code and a text expected in the answer or its steps."""

    def add(make: Situation) -> Situation:
        SITUATIONS.append((code, words, make))
        return make

    return add


@situation("on_time", "Ran on time.")
def _on_time(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.work(occurrence, Ending.SUCCEEDED)
    world.set_run(occurrence, "created_at = scheduled_at, fired_at = scheduled_at, started_at = scheduled_at")
    return occurrence


@situation("on_time", "started manually")
def _manual(world: World) -> Asked:
    job, at = world.job(), world.now() - MINUTE
    world.api.http.post(f"/jobs/{job}/runs", json={"nominalTime": at.isoformat()})
    world.fire()
    world.work((job, at), Ending.SUCCEEDED)
    return job, at


@situation("on_time", "Ran in a backfill.")
def _backfilled(world: World) -> Asked:
    at = world.now() - MINUTE
    job = world.job(schedule={"every": "1h", "anchor": at.isoformat()})
    world.api.http.post(f"/jobs/{job}/backfills", json={"from": at.isoformat()})
    assert world.step() == 1
    world.finish_all(job)
    world.step()
    return job, at


@situation("late_node", "node beat-1 fired it late")
def _late_node(world: World) -> Asked:
    occurrence = world.due()
    world.older(occurrence[0], 2 * MINUTE)
    world.db.execute("UPDATE takeovers SET taken_at = taken_at - interval '1 hour'")
    world.fire()
    return world.work(occurrence, Ending.SUCCEEDED)


@situation("late_node", "node beat-2 took over")
def _takeover(world: World) -> Asked:
    occurrence = world.due()
    world.older(occurrence[0], 2 * MINUTE)
    world.take("beat-2")
    world.fire()
    return world.work(occurrence, Ending.SUCCEEDED)


@situation("late_worker", "it waited 1m for a worker")
def _late_worker(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.set_run(occurrence, "created_at = scheduled_at, fired_at = scheduled_at")
    world.work(occurrence, Ending.SUCCEEDED)
    world.older(occurrence[0], 2 * MINUTE)
    world.set_run(occurrence, "started_at = scheduled_at + interval '1 minute'")
    return occurrence


@situation("running", "w-1 executes attempt 1")
def _running(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    return world.work(occurrence)


@situation("retrying", "Attempt 1 failed")
def _retrying(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    return world.work(
        occurrence, Ending.RETRY, reason=Reason.CONNECTION, error="refused", delay=timedelta(hours=1)
    )


@situation("failed", "Failed after 1 attempt: refused")
def _failed(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    return world.work(occurrence, Ending.FAILED, reason=Reason.CONNECTION, error="refused")


@situation("on_time", "Succeeded when it was run again at")
def _redriven(world: World) -> Asked:
    occurrence = _failed(world)
    world.api.http.post("/dead-letters/redrive", json={"runIds": [world.run(occurrence)]}).raise_for_status()
    world.fire()
    world.finish_all(occurrence[0])
    return occurrence


@situation("cancelled", "not needed")
def _cancelled(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.api.http.post(f"/runs/{world.run(occurrence)}/cancel", json={"reason": "not needed"})
    return occurrence


@situation("overlap", "had not ended, and the job skips")
def _skipped(world: World) -> Asked:
    job, (at,) = world.often(1, concurrency="skip")
    world.db.execute(_MOVE_TRIGGER, (timedelta(days=1), parse_job_id(job)))
    earlier = job, at - MINUTE
    world.api.http.post(f"/jobs/{job}/runs", json={"nominalTime": earlier[1].isoformat()})
    world.fire()
    world.set_run(world.work(earlier), "origin = 'schedule', started_at = scheduled_at")
    world.db.execute(_MOVE_TRIGGER, (-timedelta(days=1), parse_job_id(job)))
    world.fire()
    return job, at


@situation("overlap", "earlier runs have not ended")
def _queued_behind(world: World) -> Asked:
    job, times = world.often(2, concurrency="queue")
    world.fire()
    return job, times[1]


@situation("late_worker", "it waited 2m for a worker")
def _sent_just_after_its_creation(world: World) -> Asked:
    occurrence = _waited_in_an_older_release(world)
    world.set_run(occurrence, "fired_at = created_at + '10 ms', started_at = created_at + '2 min 10 ms'")
    return occurrence


@situation("late_unknown", "a cause that is not recorded")
def _waited_in_an_older_release(world: World) -> Asked:
    occurrence = world.due(concurrency="queue")
    world.older(occurrence[0], 2 * MINUTE)
    world.fire()
    world.work(occurrence, Ending.SUCCEEDED)
    world.set_run(occurrence, "created_at = scheduled_at, fired_at = started_at, account = NULL")
    return occurrence


@situation("caught_up", "the job was created at")
def _caught_up(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    return world.work(occurrence, Ending.SUCCEEDED)


@situation("queue_full", "maximum number of waiting runs")
def _queue_full(world: World) -> Asked:
    job, times = world.often(3, concurrency={"overlap": "queue", "queueLimit": 1})
    world.fire()
    return job, times[2]


@situation("replaced", "a newer run")
def _replaced(world: World) -> Asked:
    job, times = world.often(2, concurrency="cancel_running")
    world.fire()
    return job, times[0]


@situation("missed", "Cancelled: the broker took no messages for longer")
def _dropped_after_an_outage_of_the_broker(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.set_run(
        occurrence,
        f"status = 'cancelled', finished_at = now(), reason = 'replaced', error = '{MISSED_IN_OUTAGE}'",
    )
    return occurrence


@situation("missed", "Skipped: its pool had no worker.")
def _skipped_by_a_worker(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.set_run(
        occurrence,
        "status = 'skipped', finished_at = now(), reason = 'replaced', error = 'its pool had no worker'",
    )
    return occurrence


@situation("limit", 'free slot in "db"')
def _limit(world: World) -> Asked:
    occurrence = world.due(concurrency={"key": "db", "max": 1})
    world.fire()
    return occurrence


@situation("limit", "of holder is active")
def _limit_in_use(world: World) -> Asked:
    concurrency = {"key": "disk", "max": 1}
    world.api.job("holder", concurrency=concurrency)
    run = world.api.http.post("/jobs/name:holder/runs").json()["runId"]
    occurrence = world.due(concurrency=concurrency)
    world.fire()
    key = parse_run_id(run)
    assert key is not None
    permits.grant_next(
        world.db,
        "default",
        [],
        [
            WaitingRun(
                key=key, limit_key="default/disk", most=1, per_minute=None, requested_at=key.scheduled_at
            )
        ],
        None,
        None,
    )
    return occurrence


@situation("team_limit", "quota of the team default, which has room")
def _team_limit(world: World) -> Asked:
    occurrence = world.due()
    world.fire("default")
    return occurrence


@situation("excluded", "the schedule excludes this time (")
def _excluded(world: World) -> Asked:
    at = world.now().replace(second=0) - MINUTE
    days = f"{at:%F}..{at + timedelta(days=2):%F}"
    job = world.job(schedule={"cron": "* * * * *", "except": {"dates": [days]}})
    world.db.execute(
        "UPDATE triggers SET scheduled_at = %s, fire_at = %s WHERE job_id = %s", (at, at, job[4:])
    )
    world.fire()
    return job, at


@situation("shifted", "excludes Sunday")
def _shifted(world: World) -> Asked:
    exclusions = {"weekdays": ["sun"], "shift": "next"}
    job = world.job(schedule={"cron": "0 9 * * *", "except": exclusions})
    monday = datetime.fromisocalendar(AHEAD, 20, 1).replace(hour=9, tzinfo=UTC)
    return job, monday - timedelta(days=1)


@situation("clock_change", "does not exist in Europe/Berlin")
def _skipped_hour(world: World) -> Asked:
    return world.job(schedule={"cron": "30 2 * * *", "timeZone": "Europe/Berlin"}), f"{AHEAD}-03-25T02:30"


@situation("clock_change", "02:30 occurred twice")
def _repeated_hour(world: World) -> Asked:
    job = world.job(schedule={"cron": "30 2 * * *", "timeZone": "Europe/Berlin"})
    return job, datetime(AHEAD, 10, 28, 1, 30, tzinfo=UTC)


@situation("missed", "catchUp: none")
def _missed(world: World) -> Asked:
    occurrence = world.due(timedelta(minutes=5), catchUp={"mode": "none", "window": "6m"})
    world.db.execute(
        "UPDATE triggers SET scheduled_at = scheduled_at - interval '1 hour' WHERE job_id = %s",
        (occurrence[0][4:],),
    )
    world.fire()
    return occurrence[0], occurrence[1] - timedelta(hours=1)  # type: ignore[operator]


@situation("paused", "is paused: new disks")
def _paused(world: World) -> Asked:
    job = world.job(schedule="@hourly")
    world.api.http.post(f"/jobs/{job}/pause", json={"reason": "new disks"})
    return job, world.now().replace(minute=0, second=0) + timedelta(hours=1)


@situation("paused", "was paused: new disks")
def _resumed(world: World) -> Asked:
    at = world.now() - MINUTE
    job = world.job(schedule={"every": "1h", "anchor": at.isoformat()})
    world.api.http.post(f"/jobs/{job}/pause", json={"reason": "new disks"})
    world.older(job, 2 * MINUTE)
    world.api.http.post(f"/jobs/{job}/resume")
    return job, at


@situation("edited", "the schedule was replaced")
def _replaced_schedule(world: World) -> Asked:
    occurrence = world.due()
    world.change(occurrence[0], schedule="@daily")
    return occurrence


@situation("edited", "the present schedule applies only since")
def _new_schedule(world: World) -> Asked:
    at = world.now() - MINUTE
    job = world.job()
    world.older(job, timedelta(days=1))
    world.change(job, schedule={"every": "1h", "anchor": at.isoformat()})
    return job, at


@situation("deleted", "before a node had fired")
def _deleted_when_due(world: World) -> Asked:
    occurrence = world.due()
    world.api.http.delete(f"/jobs/{occurrence[0]}")
    return occurrence


@situation("deleted", "the job was deleted")
def _deleted_before(world: World) -> Asked:
    job = world.job(schedule="@hourly")
    world.api.http.delete(f"/jobs/{job}")
    return job, world.now().replace(minute=0, second=0) + timedelta(hours=1)


@situation("before_start", "The schedule starts at")
def _before_start(world: World) -> Asked:
    now = world.now()
    return world.job(schedule={"cron": "@hourly", "start": (now + timedelta(days=2)).isoformat()}), now


@situation("before_start", "the job was created at")
def _before_creation(world: World) -> Asked:
    at = world.now() - MINUTE
    return world.job(schedule={"every": "1h", "anchor": at.isoformat()}), at


@situation("after_end", "The schedule ended at")
def _after_end(world: World) -> Asked:
    end = world.now() + timedelta(days=2)
    return world.job(schedule={"cron": "@hourly", "end": end.isoformat()}), end + timedelta(days=1)


@situation("not_a_time", "the nearest: 06:00 and 07:00")
def _not_a_time(world: World) -> Asked:
    job = world.job(schedule={"cron": "0 * * * *", "timeZone": "Asia/Kolkata"})
    return job, f"{AHEAD}-01-01T06:10"


@situation("no_schedule", "has no schedule")
def _no_schedule(world: World) -> Asked:
    return world.job(), world.now()


@situation("no_worker", "No worker takes runs of tier default, pool gpu")
def _no_worker(world: World) -> Asked:
    occurrence = world.due(pool="gpu")
    world.fire()
    return occurrence


@situation("pool_full", "have no free slot")
def _pool_full(world: World) -> Asked:
    occurrence = world.due(pool="small")
    world.fire()
    world.db.execute(
        "INSERT INTO workers (worker_id, tiers, queues, slots, running, expires_at)"
        " VALUES ('w', '{default}', '{tocsin.default.small}', 1, 1, clock_timestamp() + interval '1 minute')"
    )
    return occurrence


@situation("broker_down", "The broker has not accepted the run yet")
def _broker_down(world: World) -> Asked:
    occurrence = world.due()
    world.fire()
    world.set_run(occurrence, "fired_at = scheduled_at")
    return occurrence


@situation("unowned", "no node owns the job's partition")
def _unowned(world: World) -> Asked:
    occurrence = world.due()
    partitions.give_up(world.db, world.owned)
    return occurrence


@situation("late_node", "node beat-3 has not fired it yet")
def _slow_node(world: World) -> Asked:
    world.take("beat-3")
    return world.due()


@situation("not_due_yet", "Due in")
def _not_due_yet(world: World) -> Asked:
    return world.job(schedule="@hourly"), world.now().replace(minute=0, second=0) + timedelta(hours=5)


@situation("beyond_history", "the history begins at")
def _beyond_history(world: World) -> Asked:
    return world.job(schedule="@hourly"), world.now() - timedelta(days=40)


@situation("maintenance", "Maintenance mode is on, so no runs start: new disks")
def _maintenance(world: World) -> Asked:
    occurrence = world.due()
    world.api.http.put("/maintenance", json={"on": True, "reason": "new disks"})
    return occurrence


@pytest.mark.slow
def test_every_situation_has_its_explanation(api: Api) -> None:
    world = World(api)
    wrong = []
    for code, expected_text, make in SITUATIONS:
        job, at = make(world)
        params = {"at": at if isinstance(at, str) else at.isoformat()}
        answer = api.http.get(f"/jobs/{job}/why", params=params)
        assert answer.status_code == 200, answer.text
        body = answer.json()
        text = " ".join([body["answer"], *(step["text"] for step in body["steps"])])
        if body["code"] != code or expected_text not in text:
            wrong.append((make.__name__, code, expected_text, body))
    assert wrong == []
    assert len({code for code, _, _ in SITUATIONS}) == 32


@pytest.mark.slow
def test_default_is_the_last_time_that_was_due(api: Api) -> None:
    world = World(api)
    base = world.now() - 3 * MINUTE
    job = world.job(schedule={"every": "2m", "anchor": base.isoformat(), "start": base.isoformat()})

    def asked() -> tuple[datetime, str]:
        body = api.http.get(f"/jobs/{job}/why").json()
        return datetime.fromisoformat(body["nominalTime"]), body["code"]

    assert asked() == (base + 2 * MINUTE, "late_node")
    world.fire()
    assert asked() == (base + 2 * MINUTE, "no_worker")
    world.change(job, schedule="@yearly")
    assert asked() == (base + 2 * MINUTE, "no_worker")
    api.http.post(f"/jobs/{job}/pause")
    assert asked()[1] == "paused"
    new = world.job(schedule="@yearly")
    assert api.http.get(f"/jobs/{new}/why").json()["code"] == "not_due_yet"
    assert "`tocsin run why RUN`" in api.http.get(f"/jobs/{world.job()}/why").json()["fix"]
    problem(api.http.get(f"/jobs/{job}/why?at=0001-01-01T00:00:00Z"), 422, "validation", "?at")
    problem(api.http.get(f"/jobs/{job}/why?at=soon"), 422, "validation", "?at")


def test_default_is_the_last_run_while_it_outlasts_a_pause_and_after_its_repetition(api: Api) -> None:
    world = World(api)
    at = world.now() - MINUTE
    job = world.job(schedule={"every": "24h", "anchor": at.isoformat(), "start": at.isoformat()})
    world.fire()
    world.work((job, at))
    api.http.post(f"/jobs/{job}/pause")
    assert api.http.get(f"/jobs/{job}/why").json()["code"] == "running"
    api.http.post(f"/jobs/{job}/resume")
    again = accounts.appended(accounts.again("'backfill'"))
    api.db.execute(f"UPDATE runs r SET origin = 'backfill', account = {again}")
    assert datetime.fromisoformat(api.http.get(f"/jobs/{job}/why").json()["nominalTime"]) == at


def test_date_means_its_first_scheduled_time(api: Api) -> None:
    world = World(api)

    def explained(job: str, day: str) -> tuple[str, str]:
        body = api.http.get(f"/jobs/{job}/why", params={"at": day}).raise_for_status().json()
        return body["code"], body["nominalTime"][:16]

    schedule = {"cron": "0 0,9 * * 1-5", "timeZone": "Asia/Tokyo", "except": {"dates": ["2035-12-25"]}}
    job = world.job(schedule=schedule)
    assert explained(job, "2035-12-24") == ("not_due_yet", "2035-12-23T15:00")
    assert explained(job, "2035-12-25") == ("excluded", "2035-12-24T15:00")
    sunday = api.http.get(f"/jobs/{job}/why?at=2035-12-23").json()
    assert sunday["answer"].endswith(
        "no time on 2035-12-23; the nearest: 2035-12-21 09:00 and 2035-12-24 00:00."
    )
    job = world.job(schedule={"cron": "0 9 * * 0", "except": {"weekdays": ["sun"], "shift": "next"}})
    assert explained(job, "2035-12-23") == ("shifted", "2035-12-23T09:00")
    assert explained(job, "2035-12-24") == ("not_due_yet", "2035-12-24T09:00")
    problem(api.http.get(f"/jobs/{job}/why?at=9999-12-31"), 422, "validation", "?at")

    # The run or gap of a replaced schedule takes precedence, although the current schedule has an earlier time.
    noon = world.now().astimezone(UTC).replace(hour=12, minute=0, second=0) - timedelta(days=1)
    for code in ("no_worker", "edited"):
        job = world.job(schedule="0 12 * * *", catchUp={"mode": "all", "window": "72h"}, pool="gpu")
        api.db.execute(
            "UPDATE triggers SET scheduled_at = %s, fire_at = %s WHERE job_id = %s", (noon, noon, job[4:])
        )
        if code == "no_worker":
            world.fire()
        world.change(job, schedule="0 3 * * *")
        assert explained(job, f"{noon:%F}") == (code, f"{noon:%F}T12:00")

    job = world.job()
    api.http.post(f"/jobs/{job}/runs", json={"nominalTime": f"{noon:%F}T00:00:00Z"}).raise_for_status()
    assert explained(job, f"{noon:%F}")[0] == "no_schedule"


def test_started_workflow_is_referred_to_its_own_command(api: Api) -> None:
    api.http.post("/workflows", json={"workflow": "shop.pay", "id": "order-7"}).raise_for_status()
    assert "`tocsin workflow get order-7`" in api.http.get("/jobs/name:order-7/why").json()["fix"]


@pytest.fixture
def settings_with_tokens(database_url: str) -> Iterator[Settings]:
    _cache.__init__()  # type: ignore[misc]  # each test has a database of its own
    yield Settings(database_url=database_url, auth="token")
    engine_for(database_url).dispose()


@pytest.mark.slow
def test_only_admins_see_who_paused_a_job(settings_with_tokens: Settings) -> None:
    def header(role: Role) -> dict[str, str]:
        _, text = transactions.run(
            settings_with_tokens.shards.shards[0],
            lambda conn: tokens.create(conn, "a", f"ada-{role}", role, lasts=None, by="test"),
        )
        return {"authorization": f"Bearer {text}"}

    admin, viewer = header(Role.ADMIN), header(Role.VIEWER)
    with TestClient(create_app(settings_with_tokens)) as http:
        http.post("/jobs", json={"name": "nightly", "task": TASK, "schedule": "@hourly"}, headers=admin)
        http.post("/jobs/name:nightly/pause", json={"reason": "new disks"}, headers=admin)
        answers = [http.get("/jobs/name:nightly/why", headers=who).json() for who in (admin, viewer)]
    assert [answer["answer"] for answer in answers] == [
        "Not run: the job is paused by ada-admin: new disks.", "Not run: the job is paused: new disks.",
    ]  # fmt: skip


@pytest.mark.slow
def test_explanation_ignores_a_job_of_the_same_name_in_another_team(api: Api, other: Api) -> None:
    name = colliding_name("nightly")
    path = f"/jobs/name:{name}"
    for team, reason in ((api, "stocktaking"), (other, "holidays")):
        team.job(name, schedule="@hourly")
        assert team.http.post(f"{path}/pause", json={"reason": reason}).status_code == 200
    explanation = api.http.get(f"{path}/why", params={"at": f"{AHEAD}-01-01T00:00:00Z"})
    assert "stocktaking" in explanation.text
    assert "holidays" not in explanation.text
    deleted = colliding_name("deleted")
    other.job(deleted, schedule="@hourly")
    other.http.delete(f"/jobs/name:{deleted}")
    assert other.http.get(f"/jobs/name:{deleted}/why").status_code == 200
    problem(api.http.get(f"/jobs/name:{deleted}/why"), 404, "not_found")
