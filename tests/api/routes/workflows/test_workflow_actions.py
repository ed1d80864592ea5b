"""A workflow ID never has two live runs, a start never changes a declared job, and lists find each workflow once."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

from tests.api.teams import colliding_name, listed, start_workflow
from tests.support.api import Api, problem
from tocsin.ids import parse_run_id
from tocsin.store.workflows import listing
from tocsin.store.workflows import listing as workflow_listing
from tocsin_api.routes.workflows import workflow_list

TASK = {"workflow": {"name": "shop.pay"}}


def _post_start(api: Api, name: str = "order-7", **more: Any) -> httpx.Response:
    return api.http.post("/workflows", json={"workflow": "shop.pay", "id": name, **more})


def _start(api: Api, name: str = "order-7", **more: Any) -> str:
    return str(_post_start(api, name, **more).raise_for_status().json()["runId"])


def _failed(api: Api, name: str = "order-7") -> str:
    run = _start(api, name)
    key = parse_run_id(run)
    assert key is not None
    api.db.execute(
        "WITH failed AS (UPDATE runs SET status = 'failed', attempt = 1, finished_at = now() WHERE job_id = %s"
        " AND scheduled_at = %s RETURNING partition_id, job_id, scheduled_at, finished_at)"
        " INSERT INTO dead_runs SELECT * FROM failed",
        (key.job_id, key.scheduled_at),
    )
    return run


def _live(api: Api) -> int:
    return len(api.rows("SELECT FROM runs WHERE status = 'scheduled'"))


def _revivals(run: str) -> dict[str, tuple[str, Any]]:
    return {
        "retry": (f"/runs/{run}/retry", None),
        "run": ("/jobs/name:order-7/runs", None),
        "redrive": ("/dead-letters/redrive", {"runIds": [run]}),
        "retry batch": ("/runs/batch", {"action": "retry", "runs": [run]}),
        "run batch": ("/jobs/batch", {"action": "run", "jobs": ["order-7"]}),
    }


@pytest.mark.slow
@pytest.mark.parametrize("way", _revivals(""))
def test_second_live_run_is_refused(api: Api, way: str) -> None:
    path, body = _revivals(_failed(api))[way]
    live = _start(api)
    response = api.http.post(path, json=body)
    refusal = response.json()["refused"][0] if "batch" in way else problem(response, 409, "workflow_id_taken")
    assert refusal["code"] == "workflow_id_taken"
    assert live in refusal["detail"]
    assert _live(api) == 1
    api.http.post("/workflows/order-7/terminate", json={}).raise_for_status()
    api.http.post(path, json=body).raise_for_status()
    assert _live(api) == 1


def test_concurrent_requests_start_one_run(api: Api) -> None:
    for _ in range(5):
        requests = [
            *_revivals(_failed(api)).values(),
            ("/workflows", {"workflow": "shop.pay", "id": "order-7"}),
        ]
        with ThreadPoolExecutor(len(requests)) as pool:
            responses = list(pool.map(lambda request: api.http.post(request[0], json=request[1]), requests))
        assert {response.status_code for response in responses} <= {200, 201, 202, 409}
        assert _live(api) == 1
        api.http.post("/workflows/order-7/terminate", json={}).raise_for_status()


@pytest.mark.slow
def test_redrive_of_many_starts_the_newest_run_of_each_id(api: Api) -> None:
    older, newer, _ = _failed(api), _failed(api), _failed(api, "order-8")
    everything = {"filter": {}, "expect": 3}
    assert api.http.post("/dead-letters/redrive", json=everything).json() == {"count": 0}
    response = api.http.post("/dead-letters/redrive", json={**everything, "workflows": "start_over"})
    detail = problem(response, 409, "workflow_id_taken")["detail"]
    assert newer in detail
    assert "2 of 3 runs were redriven" in detail
    assert [item["runId"] for item in api.http.get("/dead-letters").json()["items"]] == [older]
    assert _live(api) == 2


@pytest.mark.slow
def test_id_selects_an_older_run_that_was_redriven(api: Api) -> None:
    older, _ = _failed(api), _failed(api)
    api.http.post("/dead-letters/redrive", json={"runIds": [older]}).raise_for_status()
    assert api.http.get("/workflows/order-7").json()["runId"] == older
    assert [item["runId"] for item in api.http.get("/workflows").json()["items"]] == [older]
    assert older in problem(_post_start(api), 409, "workflow_id_taken")["detail"]
    assert _start(api, ifRunning="use") == older


def test_declared_job_may_have_several_live_runs(api: Api) -> None:
    api.job("order-7", task=TASK)
    for _ in range(2):
        api.http.post("/jobs/name:order-7/runs").raise_for_status()
    assert _live(api) == 2


@pytest.mark.slow
@pytest.mark.parametrize("if_running", ["fail", "use", "terminate"])
def test_start_does_not_change_a_declared_job(api: Api, if_running: str) -> None:
    job = api.job("order-7", task={"workflow": {"name": "shop.close"}}, owner="billing")
    problem(_post_start(api, ifRunning=if_running), 409, "workflow_id_taken")
    assert api.http.get("/jobs/name:order-7").json() == job
    assert _live(api) == 0


def test_edited_job_of_a_workflow_becomes_a_declared_job(api: Api) -> None:
    _failed(api)
    for action in ("pause", "resume"):
        api.http.post(f"/jobs/name:order-7/{action}", json={}).raise_for_status()
    _failed(api)
    assert api.http.get("/jobs").json()["items"] == []
    api.http.patch("/jobs/name:order-7", json={"description": "declared"}).raise_for_status()
    assert [job["name"] for job in api.http.get("/jobs").json()["items"]] == ["order-7"]
    problem(_post_start(api), 409, "workflow_id_taken")


def test_apply_does_not_replace_the_task_of_a_live_workflow(api: Api) -> None:
    live = _start(api)
    job = {"name": "order-7", "task": {"workflow": {"name": "shop.close"}}}
    response = api.http.post("/jobs/apply", json={"jobs": [{"job": job, "version": 1}]})
    assert live in problem(response, 409, "workflow_id_taken")["detail"]
    assert api.http.get("/jobs/name:order-7").json()["version"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("few_workflows", [0, 100], ids=["large team", "small team"])
def test_states_are_paged_and_counted_up_to_a_limit(
    api: Api, monkeypatch: pytest.MonkeyPatch, few_workflows: int
) -> None:
    monkeypatch.setattr(listing, "FEW_WORKFLOWS", few_workflows)
    monkeypatch.setattr(workflow_list, "COUNT_LIMIT", 3)
    failed = [_failed(api, f"failed-{number}") for number in range(3)]
    live = [_start(api, f"live-{number}") for number in range(4)]
    live.append(_start(api, "failed-0"))
    api.db.execute(
        "UPDATE runs SET reason = 'handed_over', error = 'unknown', attempt_started_at = now() - interval '1 min'"
        " WHERE status = 'scheduled' AND job_id IN (SELECT job_id FROM jobs WHERE name IN ('live-0', 'live-2'))"
    )

    def pages(**filters: Any) -> list[str]:
        page = api.http.get("/workflows", params={**filters, "limit": 1}).json()
        later = pages(**filters | {"cursor": page["nextCursor"]}) if page["nextCursor"] else []
        return [item["runId"] for item in page["items"]] + later

    assert pages(status="scheduled") == live[::-1]
    assert pages(status="failed") == failed[:0:-1]
    assert pages(stuck=True) == [live[2], live[0]]
    assert pages(search="LIVE-1") == [live[1]]
    counts = api.http.get("/workflow-counts").json()
    assert {state: (count["count"], count["complete"]) for state, count in counts.items()} == {
        "running": (3, False), "stuck": (2, True), "failed": (2, True), "cancelled": (0, True),
    }  # fmt: skip


def test_teams_have_separate_workflows_of_the_same_id(
    api: Api, other: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    workflow_id = colliding_name("order")
    own_run, their_run = (start_workflow(team, workflow_id) for team in (api, other))
    for few_workflows in (
        workflow_listing.FEW_WORKFLOWS,
        0,
    ):  # the list has other statements for a large team
        monkeypatch.setattr(workflow_listing, "FEW_WORKFLOWS", few_workflows)
        assert listed(api, "/workflows", "runId") == [own_run]
    problem(api.http.get(f"/workflows/{their_run}/history"), 404, "not_found")
    problem(api.http.post(f"/workflows/{their_run}/terminate"), 404, "not_found")
    for team, run_id in ((api, own_run), (other, their_run)):
        assert team.http.post(f"/workflows/{workflow_id}/terminate").json()["runId"] == run_id
    previews = [team.http.post("/runs/retry-preview", json={"runs": [own_run]}) for team in (api, other)]
    assert [preview.json()["workflows"] for preview in previews] == [1, 0]


@pytest.mark.parametrize("more", [{}, {"signal": {"name": "go"}}])
def test_rules_for_an_id_get_a_warning_without_one(api: Api, more: dict[str, Any]) -> None:
    rules = {"ifRunning": "use", "ifEnded": "refuse", **more}
    warnings = api.http.post("/workflows", json={"workflow": "shop.pay", **rules}).json()["warnings"]
    assert [(item["code"], item["pointer"]) for item in warnings] == [
        ("no_effect", "#/ifRunning"),
        ("no_effect", "#/ifEnded"),
    ]
    assert "warnings" not in _post_start(api, **rules).json()


@pytest.mark.slow
@pytest.mark.parametrize("replaced", ["function", "arguments"])
def test_retry_is_refused_if_it_would_repeat_a_later_start(api: Api, replaced: str) -> None:
    run = _failed(api)
    _start(api, **{"workflow": "shop.refund"} if replaced == "function" else {"args": [99]})
    api.http.post("/workflows/order-7/terminate", json={}).raise_for_status()
    if replaced == "arguments":
        api.db.execute("UPDATE runs SET changed_task = NULL")  # as after a start by release 0.3.0
    detail = problem(api.http.post(f"/runs/{run}/retry"), 409, "workflow_id_taken")["detail"]
    assert (detail, _live(api)) == (f"a later start of order-7 has replaced the {replaced} of {run}", 0)


@pytest.mark.slow
def test_redriven_run_without_a_history_keeps_its_arguments(api: Api) -> None:
    run, _ = _failed(api), _failed(api)
    _start(api, args=[99])
    api.http.post("/workflows/order-7/terminate", json={}).raise_for_status()
    api.http.post("/dead-letters/redrive", json={"runIds": [run]}).raise_for_status()
    assert api.http.get(f"/runs/{run}").json()["task"]["workflow"]["args"] == []


def test_use_of_a_workflow_with_another_function_gets_a_warning(api: Api) -> None:
    _start(api)
    assert "warnings" not in _post_start(api, ifRunning="use").json()
    (warning,) = _post_start(api, workflow="shop.refund", ifRunning="use").json()["warnings"]
    assert warning["detail"] == "shop.refund was not started, because shop.pay is running with this ID"


def test_deletion_warns_that_a_live_workflow_loses_its_id(api: Api) -> None:
    _start(api)
    response = api.http.post("/jobs/batch", json={"action": "delete", "jobs": ["order-7"]})
    assert "the ID order-7 no longer selects its workflow" in response.json()["warnings"][-1]["detail"]


def test_invalid_id_of_an_update_is_refused_with_the_valid_characters(api: Api) -> None:
    response = api.http.post(f"/workflows/{_start(api)}/update", json={"name": "add", "id": "a/b"})
    assert "`:` and `-`" in response.json()["errors"][0]["fix"]
    assert "replace the slash" in _post_start(api, "a/b").json()["errors"][0]["fix"]


def test_start_that_replaces_a_run_warns_that_refuse_does_not_prevent_it(api: Api) -> None:
    assert "warnings" not in _post_start(api, ifRunning="use", ifEnded="refuse").json()
    (warning,) = _post_start(api, ifRunning="terminate", ifEnded="refuse").json()["warnings"]
    assert "new idempotency keys" in warning["detail"]


@pytest.mark.slow
@pytest.mark.parametrize("query", [{}, {"status": "scheduled"}])
def test_workflow_of_a_deleted_job_is_listed_under_its_run(api: Api, query) -> None:
    old = _start(api)
    api.http.delete("/jobs/name:order-7").raise_for_status()
    new = _start(api)
    items = api.http.get("/workflows", params=query).json()["items"]
    assert {item["workflowId"]: item["runId"] for item in items} == {old: old, "order-7": new}
