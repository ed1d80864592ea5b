"""Runs across all jobs: search, following changes, and batch operations."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import text

from tests.api.teams import TEAMS, colliding_name, start_run
from tests.support.api import TASK, Api, problem
from tocsin.config.settings import Settings
from tocsin.model.access import Principal, Role
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import open_writes
from tocsin.store.shards import connect
from tocsin_api.http.request import Call
from tocsin_api.routes import run_event_feed, run_search
from tocsin_api.routes.run_event_feed import Feed, Span, matching
from tocsin_api.routes.run_search import reader

NOON = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=2)


def at(minutes: int) -> str:
    return (NOON + timedelta(minutes=minutes)).strftime("%Y-%m-%dT%H:%M:%SZ")


@pytest.fixture
def runs(api: Api) -> list[str]:
    """Create two jobs with five runs each, a minute apart and at the same times; return the runs newest first."""
    ids = []
    for name, kind in (("billing-a", TASK), ("shop-b", {"celery": {"name": "shop.pay"}})):
        api.http.post("/jobs", json={"name": name, "task": kind, "labels": {"team": name.partition("-")[0]}})
        for minute in range(5):
            answer = api.http.post(f"/jobs/name:{name}/runs", json={"nominalTime": at(minute)})
            ids.append((at(minute), answer.json()["jobId"], answer.json()["runId"]))
    return [run for _, _, run in sorted(ids, reverse=True)]


def found(api: Api, query: str = "") -> list[str]:
    return [item["runId"] for item in api.http.get(f"/runs?{query}").json()["items"]]


@pytest.mark.slow
def test_runs_of_all_jobs_are_listed_in_one_order_page_by_page(api: Api, runs: list[str]) -> None:
    api.http.post("/jobs/name:shop-b/runs", json={"nominalTime": at(-1330)})  # more than a day ago
    seen, cursor = [], ""
    while True:
        page = api.http.get(f"/runs?limit=3{cursor}").json()
        seen += [item["runId"] for item in page["items"]]
        if page["nextCursor"] is None:
            break
        cursor = f"&cursor={page['nextCursor']}"
    assert seen == runs
    problem(api.http.get(f"/runs?name=x{cursor}"), 400, "bad_cursor")


def test_runs_are_filtered_by_run_and_job_fields(api: Api, runs: list[str]) -> None:
    api.db.execute(
        "UPDATE runs SET status = 'failed', reason = 'timeout', finished_at = now() WHERE scheduled_at = %s",
        (at(2),),
    )
    assert len(found(api, "status=failed")) == 2
    assert len(found(api, "status=failed&name=billing-*")) == 1
    assert len(found(api, "reason=timeout&label=team=shop")) == 1
    assert len(found(api, "kind=celery")) == 5
    assert len(found(api, f"from={at(1)}&to={at(3)}")) == 4
    assert found(api, f"to={at(-1500)}") == []
    assert found(api, "to=0001-01-01T00:00:00Z") == []
    assert len(found(api, f"to={at(3000)}")) == len(found(api)) == 10, "a day before now, not before `to`"
    jobs = [
        [job["name"] for job in api.http.get(f"/jobs?{query}").json()["items"]]
        for query in ("kind=http", "text=SHOP.pay", "text=%25")
    ]
    assert jobs == [["billing-a"], ["shop-b"], []]


@pytest.mark.slow
def test_events_report_each_status_change_once(api: Api, runs: list[str]) -> None:
    def past(statement: str) -> None:
        api.db.execute(f"UPDATE runs SET {statement} - interval '2 seconds'")  # type: ignore[arg-type]

    past("created_at = clock_timestamp()")
    hour = str(int((datetime.now(UTC) - timedelta(minutes=30)).timestamp() * 1e6))
    first = api.http.get(f"/events?after={hour}").json()
    assert {event["runId"] for event in first["items"]} == set(runs)
    assert [event["at"] for event in first["items"]] == sorted(event["at"] for event in first["items"])
    last = first["items"][-1]["id"]
    assert api.http.get(f"/events?after={last}").json()["items"] == []
    assert len(api.http.get(f"/events?after={hour}&name=shop-*").json()["items"]) == 5
    past("status = 'succeeded', finished_at = clock_timestamp()")
    ended = api.http.get(f"/events?after={last}&waitSec=5").json()
    assert {event["status"] for event in ended["items"]} == {"succeeded"}
    problem(api.http.get("/events?after=yesterday"), 400, "bad_cursor")


@pytest.mark.slow
def test_event_streams_share_one_reader(api: Api, runs: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    shards = Settings(database_url=api.url).shards
    team, reads = JobFilter(namespace="default"), []
    read = reader(shards, team)

    def counted(since: datetime, until: datetime) -> Span:
        reads.append(since)
        return read(since, until)

    def now() -> datetime:
        ((at,),) = api.rows("SELECT clock_timestamp()")
        return at  # type: ignore[no-any-return]

    feed = Feed()
    feed.renew(now, counted)
    began = feed.state.end
    api.db.execute("UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp()")
    monkeypatch.setattr("tocsin_api.routes.run_event_feed.READ_SECONDS", 0)
    feed.renew(now, counted)
    monkeypatch.setattr("tocsin_api.routes.run_event_feed.READ_SECONDS", 60)
    filters: list[dict[str, Any]] = [
        {}, {"name": "shop-*"}, {"name": "*-a"}, {"name": "shop"}, {"kinds": ("celery",)}, {"labels": {"team": "shop"}},
        {"owner": "nobody"},
    ]  # fmt: skip
    counts = []
    for chosen in filters:
        job_filter = JobFilter(namespace="default", **chosen)
        feed.renew(now, counted)
        changes = matching(feed.state, began, job_filter)
        alone = reader(shards, job_filter)(began, feed.state.end).changes
        assert [change.run.key for change in changes] == [change.run.key for change in alone]
        counts.append(len(changes))
    assert (counts, len(reads)) == ([10, 5, 5, 0, 5, 5, 0], 1)


def test_batch_changes_each_job_like_a_single_request(api: Api) -> None:
    for name in ("a", "b", "c"):
        api.job(name, schedule="0 3 * * *")
    key = {"idempotency-key": "one"}
    body: dict[str, Any] = {"action": "pause", "jobs": ["a", "nope", "c"], "reason": "holidays"}
    answer = api.http.post("/jobs/batch", json=body, headers=key).json()
    assert (answer["done"], [entry["id"] for entry in answer["refused"]]) == (2, ["name:nope"])
    assert [job["pauseReason"] for job in api.http.get("/jobs").json()["items"]] == [
        "holidays",
        None,
        "holidays",
    ]
    changes = api.http.get("/audit-events?operation=pauseJob").json()["items"]
    assert [(entry["target"], entry["reason"]) for entry in changes] == [
        ("/jobs/name:c/pause", "holidays"), ("/jobs/name:a/pause", "holidays")
    ]  # fmt: skip
    runs = {"action": "run", "jobs": ["a", "b"]}
    assert [api.http.post("/jobs/batch", json=runs, headers=key).json()["done"] for _ in range(2)] == [2, 2]
    assert api.counts()["runs"] == 2, "a repeated request starts nothing again"


def test_filter_reports_its_number_of_matches(api: Api) -> None:
    for name in ("a-1", "a-2", "b-1"):
        api.job(name)
    body: dict[str, Any] = {"action": "delete", "filter": {"name": "a-*"}, "expect": 3}
    refused = problem(api.http.post("/jobs/batch", json=body), 409, "count_differs")
    assert refused["detail"] == "expected 3 matches, found 2"
    assert api.http.post("/jobs/batch", json=body | {"expect": 2}).json()["done"] == 2
    assert [job["name"] for job in api.http.get("/jobs").json()["items"]] == ["b-1"]
    problem(
        api.http.post("/jobs/batch", json={"action": "pause", "filter": {}}), 422, "validation", "#/expect"
    )
    problem(api.http.post("/jobs/batch", json={"action": "pause"}), 422, "validation")


@pytest.mark.slow
def test_many_runs_are_cancelled_and_repeated(api: Api, runs: list[str]) -> None:
    chosen = {"jobs": {"name": "shop-*"}, "status": ["scheduled"]}
    done = api.http.post(
        "/runs/batch", json={"action": "cancel", "filter": chosen, "expect": 5, "reason": "wrong"}
    )
    assert done.json() == {"done": 5, "refused": []}
    assert {item["error"] for item in api.http.get("/runs?status=cancelled").json()["items"]} == {
        "cancelled on request: wrong"
    }
    again = api.http.post(
        "/runs/batch", json={"action": "retry", "runs": found(api, "status=cancelled") + runs[:1]}
    )
    assert again.json()["done"] >= 5
    assert {refusal["code"] for refusal in again.json()["refused"]} <= {"run_not_final"}


def test_started_workflow_is_not_listed_as_a_job(api: Api) -> None:
    api.job("one")
    api.http.post("/jobs", json={"name": "two", "task": {"workflow": {"name": "shop.pay"}}})
    assert api.http.post("/workflows", json={"workflow": "shop.pay", "id": "order-7"}).status_code == 201
    assert [job["name"] for job in api.http.get("/jobs").json()["items"]] == ["two", "one"]
    assert len(api.http.get("/runs").json()["items"]) == 1


@pytest.mark.slow
def test_every_list_continues_after_its_cursor(api: Api) -> None:
    for n in range(5):
        api.http.post("/tokens", json={"name": f"ci-{n}"})
        api.job(f"job-{n}")
        row = (f"00000000-0000-0000-0000-00000000000{n}", "tocsin.default", "x", "{}", b"", 0)
        api.db.execute(
            "INSERT INTO dead_messages (message_id, queue, reason, properties, body, size) VALUES (%s, %s, %s, %s, %s, %s)",
            row,
        )
    for path, name in (
        ("/tokens", "name"),
        ("/dead-messages", "messageId"),
        ("/jobs", "name"),
        ("/audit-events", "target"),
    ):
        whole = [item[name] for item in api.http.get(path).json()["items"]]
        seen, cursor = [], ""
        while cursor is not None:
            page = api.http.get(path, params={"limit": 2, **({"cursor": cursor} if cursor else {})}).json()
            seen += [item[name] for item in page["items"]]
            cursor = page["nextCursor"]
        assert (seen, len(set(seen)) >= 5) == (whole, True), path
    problem(api.http.get("/tokens?cursor=x"), 400, "bad_cursor")


def test_jobs_are_found_by_when_they_were_made(api: Api) -> None:
    made = api.job("one")["createdAt"]
    assert len(api.http.get(f"/jobs?from={made}").json()["items"]) == 1
    assert api.http.get(f"/jobs?to={made}").json()["items"] == []


def test_search_and_batches_ignore_the_runs_of_other_teams(api: Api, other: Api) -> None:
    name = colliding_name("nightly")
    for team in (api, other):
        team.job(name)
    own_run, their_run = start_run(api, name), start_run(other, name)
    assert found(api) == found(api, f"name={name}") == [own_run]
    for selection in ({"runs": [their_run]}, {"filter": {"jobs": {"name": name}}, "expect": 1}):
        assert api.http.post("/runs/batch", json={"action": "cancel", **selection}).status_code == 200
    assert (found(api, "status=cancelled"), found(other, "status=cancelled")) == ([own_run], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_slow", [False, True])
def test_event_streams_of_different_teams_share_no_reader(
    api: Api, other: Api, settings: Settings, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    monkeypatch.setattr(run_search, "LAG", timedelta(0))
    monkeypatch.setattr(run_event_feed, "READ_SECONDS", 0)
    monkeypatch.setattr(run_event_feed, "IDLE_SECONDS", 3600)
    monkeypatch.setattr(run_event_feed, "SLOW_SECONDS", -1 if is_slow else 3600)

    def changes(team: str, after: str | None) -> tuple[list[str], str]:
        call = Call(
            settings=settings, runtime=Mock(), principal=Principal(name="", namespace=team, role=Role.VIEWER),
            path={}, query=run_search.StreamQuery(name="night*"), body=None, headers={}, key=None, url_path="",
        )  # fmt: skip
        changed_runs, position = run_search._changes_from_feed(call, after)
        return [str(change.run.key) for change in changed_runs], position

    for team in (api, other):
        team.job()
    # A slow team's streams get the feed of their filter from the second read on.
    positions = {team: changes(team, None)[1] for team in TEAMS * 2}
    run_ids = [[start_run(team, "nightly")] for team in (api, other)]
    assert [changes(team, positions[team])[0] for team in TEAMS] == run_ids


@pytest.mark.slow
@pytest.mark.parametrize("is_start_hidden", [False, True])
def test_events_wait_for_a_change_that_commits_late(
    api: Api, runs: list[str], monkeypatch: pytest.MonkeyPatch, is_start_hidden: bool
) -> None:
    monkeypatch.setattr(run_search, "LAG", timedelta(0))
    if is_start_hidden:  # as for a session of another role
        monkeypatch.setattr(
            open_writes, "_OPEN", text(open_writes._OPEN.text.replace("a.xact_start", "NULL::timestamptz"))
        )
    position = api.http.get("/events").json()["next"]
    with connect(api.url) as slow, slow.transaction():
        slow.execute("UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp()")
        for _ in range(3):
            page = api.http.get(f"/events?after={position}").json()
            assert page["items"] == []
            position = page["next"]
    assert {event["runId"] for event in api.http.get(f"/events?after={position}").json()["items"]} == set(
        runs
    )
