"""The workflow API on real workers: start, signal, query, update, cancel, pause and reset."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote

import httpx
import pytest

from tests.support.workflows import Shop, result


def _start(shop: Shop, name: str, *args: Any, **more: Any) -> dict[str, Any]:
    body = {"workflow": f"workflows.shop.{name}", "args": args, **more}
    answer = shop.platform.client.post("/workflows", json=body)
    assert answer.status_code in (200, 201), answer.text
    return dict(answer.json())


def _post(shop: Shop, path: str, **body: Any) -> httpx.Response:
    return shop.platform.client.post(f"/workflows/{path}", json=body)


def _ask(shop: Shop, workflow: str, kind: str, name: str, *args: Any) -> dict[str, Any]:
    response = _post(shop, f"{workflow}/{kind}", name=name, args=args)
    assert response.status_code == 202, response.text
    path = response.headers["location"]
    return dict(shop.platform.client.get(path, params={"waitSec": 30}).json())


def _history(shop: Shop, workflow: str) -> list[dict[str, Any]]:
    return list(shop.platform.client.get(f"/workflows/{workflow}/history").json()["items"])


@pytest.mark.slow
def test_signals_queries_and_updates(shop: Shop) -> None:
    run = _start(shop, "approval", "7", id="order-7")
    # Before its first workflow task.
    assert _post(shop, "order-7/signal", name="unheard", args=["early"]).status_code == 202
    shop.worker()
    assert _ask(shop, "order-7", "update", "look", "Ada") == {"come": True, "result": 1, "error": None}
    assert "ValueError: nobody cannot look" in _ask(shop, "order-7", "update", "look", "nobody")["error"]
    status = _ask(shop, "order-7", "query", "status")
    assert status["result"] == {"said": [], "seen": ["Ada"]}
    assert "no query price" in _ask(shop, "order-7", "query", "price")["error"]
    assert "shop.py" in str(_ask(shop, "order-7", "query", "stack")["result"])
    # Otherwise the workflow may end after the first signal.
    assert _post(shop, "order-7/pause").status_code == 202
    for word in ("yes", "no"):
        assert _post(shop, "order-7/signal", name="decide", args=[word]).status_code == 202
    assert _post(shop, "order-7/resume").status_code == 202
    assert result(shop, run["runId"]) == "7: yes"
    late = _post(shop, "order-7/signal", name="decide", args=["late"])
    assert (late.status_code, late.json()["code"]) == (409, "workflow_ended")
    for _ in range(2):
        status = _ask(shop, "order-7", "query", "status")
        assert status["result"] == {"said": ["yes", "no"], "seen": ["Ada"]}, "answered after the end"
    assert "no query price" in _ask(shop, "order-7", "query", "price")["error"]
    assert set(_listed(shop)) == {"order-7"}
    kinds = [event["kind"] for event in _history(shop, "order-7")]
    assert kinds[0] == "started"
    assert kinds[-1] == "succeeded"
    assert "query" not in kinds


@pytest.mark.slow
def test_workflow_ids_are_unique(shop: Shop) -> None:
    first = _start(shop, "approval", "7", id="order-7")
    body = {"workflow": "workflows.shop.approval", "args": ["8"], "id": "order-7"}
    taken = shop.platform.client.post("/workflows", json=body)
    assert (taken.status_code, taken.json()["code"]) == (409, "workflow_id_taken")
    used = shop.platform.client.post("/workflows", json=body | {"ifRunning": "use"})
    assert (used.status_code, used.json()["runId"]) == (200, first["runId"])
    other = shop.platform.client.post("/workflows", json=body | {"ifRunning": "terminate"}).json()
    assert shop.platform.run(first["runId"])["status"] == "cancelled"
    shop.worker()
    _post(shop, "order-7/signal", name="decide", args=["yes"])
    assert result(shop, other["runId"]) == "8: yes"
    for refused in ("failed", "refuse"):
        assert shop.platform.client.post("/workflows", json=body | {"ifEnded": refused}).status_code == 409
    listed = shop.platform.client.get("/workflows", params={"status": "succeeded"}).json()["items"]
    assert [(item["workflowId"], item["workflow"]) for item in listed] == [
        ("order-7", "workflows.shop.approval")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("ended", [False, True])
def test_concurrent_starts_with_one_id_get_one_run(shop: Shop, ended: bool) -> None:
    for number in range(5):
        body = {"workflow": "workflows.shop.approval", "args": ["7"], "id": f"order-{number}"}
        if ended:
            _start(shop, "approval", "6", id=body["id"])
            assert _post(shop, f"{body['id']}/terminate").status_code == 202

        def start(_: int, body: dict[str, Any] = body) -> tuple[int, Any]:
            answer = shop.platform.client.post("/workflows", json={**body, "ifRunning": "use"})
            return answer.status_code, answer.json().get("runId", answer.text)

        with ThreadPoolExecutor(8) as threads:
            answers = list(threads.map(start, range(8)))
        assert sorted(status for status, _ in answers) == [200] * 7 + [201], answers
        assert len({run for _, run in answers}) == 1


def test_workflow_does_not_replace_a_job_of_another_kind(shop: Shop) -> None:
    shop.platform.create("nightly", shop.receiver.url, schedule={"cron": "30 2 * * *"})
    body = {"workflow": "workflows.shop.approval", "args": ["7"], "id": "nightly"}
    refused = shop.platform.client.post("/workflows", json=body)
    assert (refused.status_code, refused.json()["code"]) == (409, "workflow_id_taken")
    assert "http" in shop.platform.client.get("/jobs/name:nightly").json()["task"]


@pytest.mark.slow
def test_activity_continues_from_its_heartbeat_details(shop: Shop) -> None:
    shop.worker()
    assert result(shop, _start(shop, "patient", 6)["runId"]) == [4, 2]
    assert [request.path[-1] for request in shop.receiver.requests()] == list("012345")


@pytest.mark.slow
def test_cancelled_workflow_stops_its_activity_and_cleans_up(shop: Shop) -> None:
    worker = shop.worker()
    run = _start(shop, "cleans_up", id="c")
    worker.wait_for_line("endless_begun")
    assert _post(shop, "c/cancel", reason="enough").status_code == 202
    ended = shop.platform.wait_for_end(run["runId"])
    assert (ended["status"], ended["error"]) == ("cancelled", "cancelled on request: enough")
    shop.receiver.wait_for(count=2)
    assert {request.path for request in shop.receiver.requests()} == {"/ok?stopped", "/ok?number=100"}


def _own_runs(shop: Shop, status: str) -> int:
    row = shop.platform.database.execute(
        "SELECT count(*) FROM runs WHERE own IS NOT NULL AND status = %s", (status,)
    ).fetchone()
    return int(row[0]) if row else 0


@pytest.mark.slow
def test_terminating_a_workflow_cancels_its_activities(shop: Shop) -> None:
    worker = shop.worker()
    run = _start(shop, "cleans_up", id="t")
    worker.wait_for_line("endless_begun")
    assert _post(shop, "t/terminate", reason="at once").status_code == 202
    assert shop.platform.wait_for_end(run["runId"])["status"] == "cancelled"
    shop.platform.wait(lambda: _own_runs(shop, "cancelled"))
    shop.receiver.wait_for(count=1)
    assert [request.path for request in shop.receiver.requests()] == ["/ok?stopped"]


@pytest.mark.slow
@pytest.mark.layouts("command")  # needs other kinds of tasks
def test_children_and_chapters_and_tasks_of_other_kinds(shop: Shop) -> None:
    shop.worker()
    runs = [
        _start(shop, name, *args)["runId"]
        for name, args in (("parent", [5]), ("chapters", []), ("calls_http", []))
    ]
    assert [result(shop, run) for run in runs][:2] == [15, 5]
    shop.receiver.wait_for(count=5 + 1 + 5 + 1)  # the detached child as well
    chapters = _history(shop, runs[1])
    assert chapters[0]["number"] > 1, "old chapters go"
    assert [event["kind"] for event in chapters].count("continued") == 2


def _listed(shop: Shop, **filters: Any) -> dict[str, dict[str, Any]]:
    answer = shop.platform.client.get("/workflows", params=filters)
    assert answer.status_code == 200, answer.text
    return {item["workflowId"]: item for item in answer.json()["items"]}


def _pages(shop: Shop, **filters: Any) -> list[str]:
    names: list[str] = []
    cursor: str | None = None
    while not names or cursor:
        page = shop.platform.client.get(
            "/workflows", params={**filters, **({"cursor": cursor} if cursor else {})}
        )
        names += [item["workflowId"] for item in page.json()["items"]]
        cursor = page.json()["nextCursor"]
    return names


@pytest.mark.slow
def test_children_are_listed_and_receive_messages_by_their_own_ids(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "family", 2, id="order-7")["runId"]
    youngest = "order-7/next/next"
    shop.platform.wait(lambda: youngest in _listed(shop, label="state=waiting"))
    family = _listed(shop)
    assert {name: item["parentId"] for name, item in family.items()} == {
        youngest: "order-7/next",
        "order-7/next/1": "order-7/next",
        "order-7/next": "order-7",
        "order-7/1": "order-7",
        "order-7": None,
    }
    assert _pages(shop, limit=2) == list(family)
    assert list(_listed(shop, parent="order-7")) == ["order-7/next", "order-7/1"]
    assert set(_listed(shop, workflow="workflows.shop.approval")) == {"order-7/next/1", "order-7/1"}
    signal = _post(shop, f"{quote(youngest, safe='')}/signal", name="leave", args=["now"])
    assert signal.json()["runId"] == family[youngest]["runId"]
    assert result(shop, run) == 2
    assert _ask(shop, "order-7%2F1", "query", "status")["result"] == {"said": [], "seen": []}


@pytest.mark.slow
def test_children_of_a_deleted_job_are_listed_under_its_run(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "family", 1, id="order-7")["runId"]
    shop.platform.wait(lambda: "order-7/next" in _listed(shop, label="state=waiting"))
    shop.platform.client.delete("/jobs/name:order-7").raise_for_status()
    assert set(_listed(shop)) == {run, f"{run}/1", f"{run}/next"}
    _post(shop, f"{run}%2Fnext/signal", name="leave", args=["now"]).raise_for_status()
    assert result(shop, run) == 1


@pytest.mark.slow
def test_detached_workflow_starts_after_its_parent_has_ended(shop: Shop) -> None:
    shop.worker()
    _start(shop, "leaves_behind", 7, id="order-7")
    shop.platform.wait(lambda: _listed(shop, parent="order-7", status="succeeded"))


@pytest.mark.slow
def test_failed_workflow_is_retried_by_its_retry_policy(shop: Shop) -> None:
    shop.worker()
    policy = {"maxAttempts": 3, "initial": "500ms", "jitter": "none"}
    run = _start(shop, "breaks", 7, id="order-7", retryPolicy=policy)["runId"]
    ended = shop.platform.wait_for_end(run)
    assert (ended["status"], ended["error"]) == ("failed", "RuntimeError: broken, False")
    paths = [request.path for request in shop.receiver.requests()]
    assert paths.count("/ok?number=7") == 3
    last = _history(shop, "order-7")
    assert [event["data"]["attempt"] for event in last if event["kind"] == "continued"] == [2, 3]


@pytest.mark.slow
def test_workflow_fails_after_its_timeout(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "approval", "7", id="order-7", timeout="1s", retryPolicy={"maxAttempts": 3})["runId"]
    ended = shop.platform.wait_for_end(run)
    assert ended["status"] == "failed"
    assert "has not ended within the timeout" in ended["error"]
    assert _ask(shop, "order-7", "query", "status")["result"] == {"said": [], "seen": []}


@pytest.mark.slow
def test_activity_is_cancelled_if_no_worker_starts_it(shop: Shop) -> None:
    shop.worker(TOCSIN_WORKFLOW_SLOTS="1")
    holds = _start(shop, "cleans_up")  # has the only slot for activities
    shop.platform.wait(lambda: _own_runs(shop, "running"))
    assert result(shop, _start(shop, "gives_up")["runId"]) == "schedule_to_start"
    _post(shop, f"{holds['runId']}/terminate")


@pytest.mark.slow
def test_paused_workflow_does_not_continue(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "approval", "7", id="p")
    shop.platform.wait(lambda: shop.platform.run(run["runId"])["reason"] == "sleeping")
    assert _post(shop, "p/pause", reason="a look").json()["reason"] == "paused"
    _post(shop, "p/signal", name="decide", args=["yes"])
    again = _start(shop, "chapters")
    assert result(shop, again["runId"]) == 5  # the worker had time for the signal
    assert shop.platform.run(run["runId"])["reason"] == "paused"
    assert _post(shop, "p/resume").status_code == 202
    assert result(shop, run["runId"]) == "7: yes"
    assert _post(shop, "p/resume").json()["code"] == "workflow_not_paused"


def test_workflow_can_be_reset_to_an_event(shop: Shop) -> None:
    shop.worker()
    run = _start(shop, "count", 3, kwargs={"pause": 0.05}, id="r")
    assert result(shop, run["runId"]) == 3
    second = [event for event in _history(shop, "r") if event["kind"] == "timer_fired"][1]
    refused = _post(shop, "r/reset", event=2)
    assert (refused.status_code, refused.json()["code"]) == (409, "no_reset_point")
    again = _post(shop, "r/reset", event=second["number"])
    assert again.status_code == 202, again.text
    assert result(shop, again.json()["runId"]) == 3
    calls = [request.path for request in shop.receiver.requests()]
    assert calls == [f"/ok?number={number}" for number in (0, 1, 2, 2)]
    kinds = [event["kind"] for event in _history(shop, again.json()["runId"])]
    assert kinds.count("reset") == 1


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.ci_cases("False")
@pytest.mark.parametrize("names_the_end", [False, True])
def test_reset_continues_after_the_last_event_with_corrected_code(shop: Shop, names_the_end: bool) -> None:
    old = shop.worker()
    run = _start(shop, "mislabelled", "7", id="order-7")
    failed = shop.platform.wait_for_end(run["runId"])
    assert "KeyError" in failed["error"]
    old.terminate()
    shop.worker(SHOP_RELEASE="new")
    last = _history(shop, "order-7")[-1]
    assert last["kind"] == "failed"
    made = _post(shop, f"{run['runId']}/reset", **({"event": last["number"]} if names_the_end else {}))
    assert made.status_code == 202, made.text
    assert result(shop, made.json()["runId"]) == "seven 2"
    assert len(shop.receiver.requests()) == 1
