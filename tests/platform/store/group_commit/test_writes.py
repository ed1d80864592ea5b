"""Requests that share a commit: same rows and responses as alone, and no effect of one on its neighbours."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from starlette.testclient import TestClient

from tests.support.api import TASK, Api, problem
from tests.support.patience import eventually
from tocsin.store.shards import connect
from tocsin_api import dispatch

PAY = {"workflow": "shop.pay", "args": [{"z": 1.0, "a": 2}]}
TABLES = (
    "jobs",
    "triggers",
    "runs",
    "workflow_jobs",
    "workflows",
    "checks",
    "upstream_uses",
    "audit_events",
    "idempotency_keys",
)
_VARYING = """'{job_id,partition_id,created_at,updated_at,scheduled_at,fire_at,at,checked_to,check_at,event_id,request_id,
    body,headers,started_at,root_job,root_at,repair_job,repair_at,lineage}'::text[]"""


def post(api: Api, path: str, body: Any, key: str | None = None) -> Any:
    return api.http.post(path, json=body, headers={"Idempotency-Key": key} if key else {})


def statuses(response: Any) -> list[int]:
    assert response.status_code == 200, response.text
    return [item["status"] for item in response.json()["items"]]


def commits(api: Api, table: str = "jobs") -> int:
    return len(api.rows(f"SELECT DISTINCT xmin::text FROM {table}"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/workflows", {**PAY, "id": "order-7", "labels": {"a": "b"}, "tier": "batch", "timeoutSec": 60}),
        ("/workflows", {**PAY, "id": "order-7", "concurrency": {"max": 1}}),
        ("/jobs", {"name": "once", "schedule": {"at": "2099-01-01T00:00:00Z"}, "task": "shop.mail"}),
        ("/jobs", {"name": "paused", "schedule": "30 2 * * *", "paused": True, "task": TASK}),
        (
            "/jobs",
            {"name": "full", "schedule": {"cron": "30 2 * * *", "timeZone": "Europe/Berlin"}, "task": TASK,
             "after": "load", "serviceLevel": {"startWithin": "5m"}, "concurrency": {"overlap": "skip"}},
        ),
    ],
)  # fmt: skip
def test_shared_commit_equals_a_transaction_of_its_own(
    api: Api, monkeypatch: pytest.MonkeyPatch, path: str, body: dict[str, Any]
) -> None:
    def outcome() -> tuple[Any, ...]:
        response = post(api, path, body, "key")
        assert response.status_code == 201, response.text
        assert post(api, path, body, "key").content == response.content
        fields = response.json()
        stored = api.http.get(response.headers["location"]).json()
        assert {name: stored.get(name) for name in fields if name != "warnings"} == {
            name: value for name, value in fields.items() if name != "warnings"
        }
        rows = [
            api.rows(f"SELECT (to_jsonb(t) - {_VARYING})::text FROM {table} t ORDER BY 1") for table in TABLES
        ]
        texts = api.rows("SELECT json_body::text FROM jobs")
        api.db.execute(f"TRUNCATE {', '.join(TABLES)}".encode())
        return list(fields), fields.get("warnings"), rows, texts

    with monkeypatch.context() as patch:
        patch.setattr(dispatch, "_in_thread", None if "after" not in body else dispatch._in_thread)
        first = post(api, path, body)
        assert first.status_code == 201, "the usual case needs no thread"
        api.db.execute(f"TRUNCATE {', '.join(TABLES)}".encode())
    shared = outcome()
    monkeypatch.setattr(dispatch, "LOOP_BYTES", 0)
    assert outcome() == shared


@pytest.mark.slow
def test_thousand_starts_share_ten_commits_and_keep_their_order(api: Api) -> None:
    items = [{**PAY, "id": f"order-{n}"} for n in range(1000)]
    response = post(api, "/workflows/batch", {"items": items}, "key")
    assert statuses(response) == [201] * 1000
    assert commits(api) == 10
    assert api.rows("SELECT name FROM jobs ORDER BY created_at") == [(item["id"],) for item in items]
    audited = api.rows("SELECT operation, target, change FROM audit_events ORDER BY event_id")
    assert audited == [("startWorkflow", "/workflows", item) for item in items]
    problem(post(api, "/workflows/batch", {"items": [*items, PAY]}), 422, "validation", "#/items")


def test_bad_items_do_not_affect_their_neighbours(api: Api) -> None:
    api.job("taken")
    api.db.execute("ALTER TABLE jobs ADD CHECK (owner <> 'refused by the database')")
    items = [
        {"name": "first", "task": TASK},
        {"name": "taken", "task": TASK},
        {"name": "twice", "task": TASK},
        {"name": "twice", "task": TASK},
        "no document",
        {"name": "past", "task": TASK, "schedule": {"at": "2001-01-01T00:00:00Z"}},
        {"name": "last", "task": TASK},
    ]
    response = post(api, "/jobs/bulk", {"items": items})
    assert statuses(response) == [201, 409, 201, 409, 422, 422, 201]
    assert response.json()["items"][1]["body"]["code"] == "name_taken"
    items = [
        {"name": owner[:3], "owner": owner, "task": TASK}
        for owner in ("one", "refused by the database", "two")
    ]
    assert statuses(post(api, "/jobs/bulk", {"items": items})) == [201, 500, 201]
    assert api.counts()["jobs"] == len(api.rows("SELECT FROM audit_events")) == 6


@pytest.mark.slow
def test_repeated_batch_performs_only_the_missing_items(api: Api) -> None:
    assert post(api, "/workflows", {**PAY, "id": "busy"}).status_code == 201
    body = {"items": [PAY, {**PAY, "id": "busy"}, PAY]}
    first = post(api, "/workflows/batch", body, "key")
    assert statuses(first) == [201, 409, 201]
    assert api.http.post("/workflows/busy/terminate").status_code == 202
    second = post(api, "/workflows/batch", body, "key")
    assert statuses(second) == [201, 201, 201]
    assert second.json()["items"][::2] == [item | {"replayed": True} for item in first.json()["items"][::2]]
    problem(post(api, "/workflows/batch", {"items": [*body["items"], PAY]}, "key"), 422, "key_reused")
    assert api.counts()["runs"] == 4


def test_character_that_cannot_be_stored_fails_only_its_item(api: Api) -> None:
    body = json.dumps({"items": [{**PAY, "args": [text]} for text in ("ä", "\x00", "\ud800", "\\u0000")]})
    response = api.http.post("/workflows/batch", content=body, headers={"content-type": "application/json"})
    assert statuses(response) == [201, 400, 400, 201]


def test_repeated_request_needs_no_thread(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    first = post(api, "/workflows", PAY, "key")
    monkeypatch.setattr(dispatch, "_in_thread", None)
    again = post(api, "/workflows", PAY, "key")
    assert (again.content, again.headers["idempotency-replayed"]) == (first.content, "true")


def test_concurrent_requests_with_one_key_start_one_workflow(api: Api) -> None:
    with ThreadPoolExecutor(20) as pool:
        responses = list(pool.map(lambda _: post(api, "/workflows", PAY, "key"), range(20)))
    assert {response.status_code for response in responses} <= {201, 409}
    assert len({response.json()["runId"] for response in responses if response.status_code == 201}) == 1
    assert api.counts()["runs"] == 1
    problem(post(api, "/workflows", {**PAY, "args": []}, "key"), 422, "key_reused")


@pytest.mark.slow
def test_locked_name_delays_only_its_own_request(api: Api) -> None:
    job = api.job("locked")
    with connect(api.url, autocommit=False) as other, ThreadPoolExecutor(1) as pool:
        other.execute("UPDATE jobs SET deleted_at = now()")
        items = [{"name": name, "task": TASK} for name in ("before", "locked", "after")]
        pending = pool.submit(post, api, "/jobs/bulk", {"items": items})
        eventually(lambda: api.counts()["jobs"] == 3)
        assert not pending.done()
        other.commit()
        assert statuses(pending.result()) == [201] * 3
    assert api.http.get("/jobs/name:locked").json()["jobId"] != job["jobId"]


def test_start_creates_the_missing_day(api: Api) -> None:
    ((day,),) = api.rows("SELECT to_char(now(), 'YYYYMMDD')")
    api.db.execute(f"DROP TABLE runs_{day}".encode())
    assert post(api, "/workflows", PAY).status_code == 201


def test_messages_share_commits_and_are_sent_once(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    run_id = post(api, "/workflows", PAY).json()["runId"]
    signal = {"name": "add", "args": [{"z": 1.0, "a": 2}]}
    with monkeypatch.context() as patch:
        patch.setattr(dispatch, "_in_thread", None)
        first = post(api, f"/workflows/{run_id}/signal", signal, "key")
    assert first.status_code == 202
    assert post(api, f"/workflows/{run_id}/signal", signal, "key").content == first.content
    monkeypatch.setattr(dispatch, "LOOP_BYTES", 0)
    assert post(api, f"/workflows/{run_id}/signal", signal, "other").content == first.content
    (shared,), (own,) = api.rows("SELECT data FROM workflow_inbox ORDER BY at")
    assert json.dumps(shared) == json.dumps(own)
    assert len(api.rows("SELECT FROM audit_events WHERE operation = 'signalWorkflow'")) == 2


@pytest.mark.slow
def test_keys_are_bound_across_shards(http: TestClient) -> None:
    for n in range(12):
        headers = {"Idempotency-Key": f"key-{n}"}
        first = http.post("/jobs", json={"name": f"job-{n}", "task": TASK}, headers=headers)
        assert first.status_code == 201
        assert (
            http.post("/jobs", json={"name": f"job-{n}", "task": TASK}, headers=headers).content
            == first.content
        )
        other = http.post("/jobs", json={"name": f"other-{n}", "task": TASK}, headers=headers)
        problem(other, 422, "key_reused")
    assert len(http.get("/jobs").json()["items"]) == 12
