"""Lists and counts of workflows show what each waits for, and find those that are stuck."""

from __future__ import annotations

import io
import json
import re
from typing import Any

import pytest

from tests.support.workflows import Shop
from tocsin_cli import main

LIVE = "scheduled,waiting,queued,running"
# As if workers had passed the run on for a minute.
BACKDATE = "UPDATE runs SET attempt_started_at = now() - interval '1 min' WHERE reason = 'handed_over'"


def _start(shop: Shop, function: str, name: str, *args: Any) -> str:
    body = {"workflow": f"workflows.stuck.{function}", "id": name, "args": args}
    return str(shop.platform.client.post("/workflows", json=body).raise_for_status().json()["runId"])


def _listed(shop: Shop, **filters: Any) -> dict[str, Any]:
    page = shop.platform.client.get("/workflows", params=filters).raise_for_status().json()
    return {item["workflowId"]: item for item in page["items"]}


@pytest.mark.slow
@pytest.mark.layouts("command", "embedded")  # activities must not be passed on
def test_stuck_workflows_are_listed_with_their_problem(shop: Shop) -> None:
    platform = shop.platform
    shop.worker(TOCSIN_WORKFLOWS="workflows.stuck")
    _start(shop, "onboard", "Acme", "acme")
    _start(shop, "misspelt", "typo")
    _start(shop, "purchase", "order_7", "invoice-7")

    def both_stuck() -> Any:
        platform.database.execute(BACKDATE)
        stuck = _listed(shop, stuck=True)
        return stuck if len(stuck) == 2 and all(item["problem"] for item in stuck.values()) else None

    stuck = platform.wait(both_stuck)
    assert re.fullmatch(
        r"workflows.stuck.verify failed \d times: ConnectionError: provider is down", stuck["Acme"]["problem"]
    )
    assert stuck["Acme"]["waitsFor"].startswith("activity workflows.stuck.verify (attempt ")
    assert "workflows.stuck.misspelt is unknown" in stuck["typo"]["problem"]

    platform.client.post("/workflows/typo/terminate", json={}).raise_for_status()
    platform.client.post("/workflows/Acme/pause", json={}).raise_for_status()
    platform.wait(lambda: _listed(shop, search="ORDER_").get("order_7/approval", {}).get("wakesAt"))
    platform.wait(lambda: _listed(shop, status="cancelled"))
    assert _listed(shop, stuck=True) == {}
    assert {name: item["waitsFor"] for name, item in _listed(shop, status=LIVE).items()} == {
        "Acme": "a resume",
        "order_7": "child workflows.stuck.approve",
        "order_7/approval": 'signal "decide", update "comment" or a timer',
    }
    assert _listed(shop, search="a_me") == {}
    counts = platform.client.get("/workflow-counts").json()
    assert {state: count["count"] for state, count in counts.items() if count["complete"]} == {
        "running": 3, "stuck": 0, "failed": 0, "cancelled": 1,
    }  # fmt: skip


@pytest.mark.slow
def test_workflow_whose_history_does_not_fit_the_code_is_stuck(shop: Shop) -> None:
    platform = shop.platform
    worker = shop.worker(TOCSIN_WORKFLOWS="workflows.stuck")
    _start(shop, "approve", "invoice", "invoice-7")
    platform.wait(lambda: _listed(shop)["invoice"]["wakesAt"])
    worker.terminate()
    platform.database.execute(
        """UPDATE workflow_events SET data = data || '{"seq": 2}' WHERE kind = 'timer_wanted'"""
    )
    shop.worker(TOCSIN_WORKFLOWS="workflows.stuck")
    platform.client.post("/workflows/invoice/signal", json={"name": "decide", "args": [True]})

    def problem() -> Any:
        platform.database.execute(BACKDATE)
        return _listed(shop, stuck=True).get("invoice", {}).get("problem")

    assert "but the code now" in platform.wait(problem)


def test_live_run_is_listed_although_its_job_has_a_newer_one(shop: Shop) -> None:
    older = shop.start("approval", "7")
    newer = shop.platform.trigger(shop.started[0])
    assert {name: item["runId"] for name, item in _listed(shop, status=LIVE).items()} == {
        older: older,
        "approval-0": newer,
    }
    for run in (older, newer):
        shop.platform.client.post(f"/workflows/{run}/terminate", json={}).raise_for_status()
    assert list(_listed(shop, status="cancelled")) == ["approval-0"]


@pytest.mark.slow
def test_command_line_shows_a_live_workflow_as_running(
    shop: Shop, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def command(*arguments: str, exit_code: int = 0) -> str:
        server = str(shop.platform.client.base_url).removesuffix("/").removesuffix("/v1")
        assert main.run(["workflow", *arguments, "--server", server]) == exit_code
        return "".join(capsys.readouterr())

    shop.worker(TOCSIN_WORKFLOWS="workflows.stuck")
    run = _start(shop, "approve", "invoice", "invoice-7")
    _start(shop, "onboard", "acme", "acme")
    shop.platform.wait(lambda: _listed(shop)["invoice"]["wakesAt"] and _listed(shop)["acme"]["problem"])
    assert re.search(
        r"invoice +workflows.stuck.approve +running .* waits for signal",
        command("list", "--status", "running"),
    )
    assert "invoice" not in command("list", "--stuck")
    details = command("get", "invoice")
    for text in ('"invoice-7"', "await workflow.until(lambda: answers)", "decide", f"/ui/runs/{run}"):
        assert text in details
    assert re.search(r"Status: +running \(stuck\).*raise ConnectionError", command("get", "acme"), re.DOTALL)
    assert json.loads(command("get", "invoice", "-o", "json"))["description"]["queries"] == ["status"]
    assert "no handler decid yet; its signals: decide" in command("signal", "invoice", "decid")
    assert f'"runId": "{run}"' in command("terminate", "invoice", "-o", "json")

    monkeypatch.setattr("tocsin_cli.terminal.interactive", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
    assert "Terminate acme without its cleanup?" in command("terminate", "acme", exit_code=1)
    assert "acme" in _listed(shop, status=LIVE)
    command("terminate", "acme")
    shop.platform.wait(lambda: "acme" in _listed(shop, status="cancelled"))
