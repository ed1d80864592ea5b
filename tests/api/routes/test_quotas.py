"""Team quotas on resources and requests: errors name the limit and a contact, and usage is visible in advance."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from starlette.testclient import TestClient

from tests.api.teams import OTHER_TEAM, TEAMS, colliding_name
from tests.support.api import TASK, problem
from tests.support.builder import Bench
from tests.support.patience import eventually
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.store.access import usage
from tocsin.store.concurrency.permits import home_of
from tocsin.store.jobs import parse_ref
from tocsin.store.shards import connect
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache
from tocsin_api.app import create_app
from tocsin_api.routes import quotas

Api = Callable[..., httpx.Client]


@pytest.fixture
def api(database_url: str, tmp_path: Path) -> Iterator[Api]:
    """Provide a factory for an API that applies the given quotas to all teams."""
    quotas.REQUESTS.__init__()  # type: ignore[misc]  # reset the counts for each test
    with ExitStack() as stack:

        def start(default: str, url: str = database_url) -> httpx.Client:
            file = tmp_path / "policy.yaml"
            file.write_text(f"quotas: {{contact: ops@example.com, default: {{{default}}}}}")
            settings = Settings(database_url=url, policy_file=str(file), secret_key="k" * 43 + "=")
            return stack.enter_context(TestClient(create_app(settings)))

        yield start


def job(name: str, **more: object) -> dict[str, object]:
    return {"name": name, "task": TASK, **more}


def test_job_quota_is_enforced(api: Api) -> None:
    http = api("jobs: 2")
    first = http.post("/jobs", json=job("one"), headers={"idempotency-key": "a"})
    assert first.status_code == 201
    # A started workflow does not count as a job of the team.
    assert http.post("/workflows", json={"workflow": "shop.pay", "id": "flow"}).status_code == 201
    assert http.post("/jobs", json=job("two")).status_code == 201
    refused = problem(http.post("/jobs", json=job("three")), 409, "quota_exceeded")
    assert refused["detail"] == "team default has 2 of 2 jobs"
    assert "ops@example.com" in refused["fix"]
    again = http.post("/jobs", json=job("one"), headers={"idempotency-key": "a"})
    assert (again.status_code, again.json()) == (201, first.json()), "what was done stays done"
    both = {"jobs": [{"job": job("three")}, {"job": job("four")}], "remove": ["one"]}
    problem(http.post("/jobs/apply", json=both), 409, "quota_exceeded")
    assert http.post("/jobs/apply", json={"jobs": both["jobs"][:1], "remove": ["one"]}).json()["created"] == 1
    quota_by_name = {item["name"]: item for item in http.get("/quota").json()["items"]}
    assert quota_by_name["jobs"] == {"name": "jobs", "limit": 2, "used": 2}
    assert quota_by_name["runsAtOnce"]["limit"] is None


def test_one_off_job_counts_until_its_run_has_ended(api: Api, database_url: str) -> None:
    http, once = api("jobs: 1"), {"at": clock.now().isoformat()}
    job_id = http.post("/jobs", json=job("once", schedule=once)).json()["jobId"]
    with connect(database_url) as conn:
        problem(http.post("/jobs", json=job("other")), 409, "quota_exceeded")
        fire(conn, PlanCache(), Bench(conn).take(partition_of_name("default", "once")), limit=10)
        problem(http.post("/jobs", json=job("other")), 409, "quota_exceeded")
        assert conn.execute("UPDATE runs SET status = 'succeeded', finished_at = now()").rowcount == 1
    assert http.post("/jobs", json=job("other")).status_code == 201
    for ref in (job_id, "name:once"):
        problem(http.patch(f"/jobs/{ref}", json={"schedule": "@daily"}), 409, "quota_exceeded")
    daily, unchanged = (
        {"job": job("once", schedule=schedule), "version": 1} for schedule in ("@daily", once)
    )
    problem(http.post("/jobs/apply", json={"jobs": [daily]}), 409, "quota_exceeded")
    assert http.post("/jobs/apply", json={"jobs": [unchanged]}).json()["unchanged"] == 1
    assert http.patch("/jobs/name:other", json={"schedule": "@daily"}).status_code == 200


def test_task_and_the_secrets_have_limits(api: Api) -> None:
    http = api("payloadBytes: 200, secrets: 1")
    long = {"http": {"url": "http://127.0.0.1:1/", "body": "x" * 300}}
    refused = problem(http.post("/jobs", json=job("long", task=long)), 413, "payload_too_large")
    assert "200" in refused["detail"]
    assert http.post("/jobs", json=job("short")).status_code == 201
    problem(http.patch("/jobs/name:short", json={"task": long}), 413, "payload_too_large")
    problem(
        http.post("/workflows", json={"workflow": "shop.pay", "args": ["x" * 200]}), 413, "payload_too_large"
    )
    assert http.get("/jobs/name:short").json()["version"] == 1
    for _ in range(2):
        assert http.put("/secrets/one", json={"value": "a value of it"}).status_code == 200
    problem(http.put("/secrets/two", json={"value": "a value of it"}), 409, "quota_exceeded")


def test_rate_limit_is_enforced_and_reports_remaining_requests(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    http = api("writesPerMinute: 2, readsPerMinute: 100")
    assert http.post("/jobs", json=job("one")).headers["ratelimit"].startswith('"write";r=1;t=')
    invalid = http.post("/jobs", json={})
    assert (invalid.status_code, invalid.headers["ratelimit"][:11]) == (422, '"write";r=0')
    answer = http.post("/jobs", json=job("two"))
    refused = problem(answer, 429, "too_many_requests")
    assert "ops@example.com" in refused["fix"]
    assert answer.headers["ratelimit-policy"] == '"write";q=2;w=60'
    assert 0 < int(answer.headers["retry-after"]) <= 60
    assert http.get("/jobs").headers["ratelimit"].startswith('"read";r=99')
    assert "ratelimit" not in http.get("/healthz").headers
    monkeypatch.setattr(quotas, "MINUTE", 0.0)  # the minute has passed
    assert http.post("/jobs", json=job("two")).status_code == 201


def test_bulk_creation_stops_at_the_quota(api: Api) -> None:
    http = api("jobs: 3")
    response = http.post("/jobs/bulk", json={"items": [job(f"job-{n}") for n in range(5)]})
    codes = [item["body"].get("code") for item in response.json()["items"]]
    assert codes == [None, None, None, "quota_exceeded", "quota_exceeded"]


def test_usage_of_another_team_does_not_count(api: Api, database_url: str) -> None:
    http = api("jobs: 5, secrets: 5, runsAtOnce: 5, runsPerMinute: 5, writesPerMinute: 100")
    name = colliding_name("once")
    http.post("/jobs", json=job(name, schedule={"at": clock.now().isoformat()}))
    http.put("/secrets/one", json={"value": "a value of it"})

    def used(team: str) -> set[int]:
        items = http.get("/quota", headers={"tocsin-team": team}).json()["items"]
        return {item["used"] for item in items if item["limit"] is not None}

    with connect(database_url) as conn:
        fire(conn, PlanCache(), Bench(conn).take(partition_of_name("default", name)), limit=10)
        conn.execute(
            "INSERT INTO permits (partition_id, job_id, scheduled_at, gate, rated)"
            " SELECT %s, job_id, scheduled_at, 'default/', true FROM runs",
            (home_of("default"),),
        )
        assert (used("default"), used(OTHER_TEAM)) == ({1, 2}, {0})
    shards = Settings(database_url=database_url).shards
    assert [usage.counted_jobs(shards, team, [parse_ref(f"name:{name}", team)]) for team in TEAMS] == [1, 0]


def new_jobs(*names: str) -> list[dict[str, object]]:
    return [{"job": job(name)} for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("route", ["jobs", "bulk", "apply", "secrets"])
def test_concurrent_requests_share_the_quota(api: Api, database_url: str, route: str) -> None:
    http, table = api("jobs: 1, secrets: 1"), "secrets" if route == "secrets" else "jobs"
    send: Callable[[str], object] = {
        "jobs": lambda name: http.post("/jobs", json=job(name)),
        "bulk": lambda name: http.post("/jobs/bulk", json={"items": [job(name)]}),
        "apply": lambda name: http.post("/jobs/apply", json={"jobs": new_jobs(name)}),
        "secrets": lambda name: http.put(f"/secrets/{name}", json={"value": "a value of it"}),
    }[route]
    waiting = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    with connect(database_url) as conn, connect(database_url) as blocker, ThreadPoolExecutor(2) as pool:
        with blocker.transaction():
            blocker.execute("LOCK audit_events IN SHARE MODE")  # holds the first request before its commit
            requests = [pool.submit(send, name) for name in ("a", "b")]
            eventually(lambda: conn.execute(waiting).rowcount == 2 or any(item.done() for item in requests))
        for request in requests:
            request.result()
        assert conn.execute(f"SELECT FROM {table}").rowcount == 1


def test_bulk_creation_counts_before_each_batch(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin_api.http.items.BATCH", 2)
    monkeypatch.setattr(quotas, "MAX_WAITING", 2)
    response = api("jobs: 3").post("/jobs/bulk", json={"items": [job(f"job-{n}") for n in range(5)]})
    assert [item["status"] for item in response.json()["items"]] == [201, 201, 201, 409, 409]


def test_only_the_removal_of_a_counted_job_makes_room(api: Api) -> None:
    http = api("jobs: 1")
    http.post("/jobs", json=job("one"))
    http.post("/workflows", json={"workflow": "shop.pay", "id": "flow"})
    for path in ("/jobs/apply", "/jobs/apply?dryRun=true"):
        body = {"jobs": new_jobs("two"), "remove": ["missing", "flow"]}
        problem(http.post(path, json=body), 409, "quota_exceeded")


@pytest.mark.slow
def test_job_is_renamed_across_shards_at_the_quota(api: Api, sharded: str) -> None:
    http, names = api("jobs: 1", sharded), [f"job-{n}" for n in range(20)]
    low, *_, high = sorted(names, key=lambda name: partition_of_name("default", name))
    problem(http.post("/jobs/apply", json={"jobs": new_jobs(low, high)}), 409, "quota_exceeded")
    assert http.post("/jobs", json=job(high)).status_code == 201
    problem(http.post("/jobs", json=job(low)), 409, "quota_exceeded")
    for old, new in ((high, low), (low, high)):
        assert http.post("/jobs/apply", json={"jobs": new_jobs(new), "remove": [old]}).status_code == 200


def test_started_workflow_counts_when_an_edit_declares_it(api: Api) -> None:
    http = api("jobs: 1")
    for name in ("first", "second"):
        http.post("/workflows", json={"workflow": "shop.pay", "id": name})
    assert http.patch("/jobs/name:first", json={"schedule": "@daily"}).status_code == 200
    for patch in ({"schedule": "@daily"}, {"owner": "ann"}):
        problem(http.patch("/jobs/name:second", json=patch), 409, "quota_exceeded")
    declared = {"job": job("second", task={"workflow": {"name": "shop.pay"}}, owner="ann"), "version": 1}
    problem(http.post("/jobs/apply", json={"jobs": [declared]}), 409, "quota_exceeded")


def test_messages_of_a_start_count_as_its_payload(api: Api) -> None:
    http = api("payloadBytes: 200")
    for kind in ("signal", "update"):
        start = {"workflow": "shop.pay", "args": ["x" * 100], kind: {"name": "note", "args": ["x" * 100]}}
        problem(http.post("/workflows", json=start), 413, "payload_too_large")
