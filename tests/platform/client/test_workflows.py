"""Workflows through `tocsin.Client`: typed handles, messages sent with the start, and the codec."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

import pytest

from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE
from tests.support.workflows import Incidents, Shop
from tocsin.client import (
    Client,
    RefusedError,
    StillRunningError,
    WorkflowFailedError,
    payloads,
    start_message,
)
from tocsin.workflows.testing import start
from tocsin_cli import main
from workflows import shop as code


@pytest.fixture
def client(shop: Shop) -> Iterator[Client]:
    with Client(str(shop.platform.client.base_url)) as client:
        yield client


@pytest.mark.slow
def test_handle_controls_a_workflow(shop: Shop, client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    shop.worker()
    run = client.start_workflow(code.approval, "7", id="order-7", labels={"team": "shop"})
    assert run.query("status") == {"said": [], "seen": []}
    assert run.update("look", who="Ada") == 1
    with pytest.raises(RefusedError, match="nobody cannot look"):
        run.update("look", "nobody")
    same = client.workflow("order-7", code.approval)
    assert same.run_id == run.run_id
    same.signal("decide", word="yes")
    assert run.result() == "7: yes"
    assert run.wait().result() == "7: yes"
    assert client.start_workflow("workflows.shop.count", 1, kwargs={"pause": 0.0}).result() == 1
    assert client.start_workflow(code.count.with_args(1, pause=0), id="counts").result() == 1
    assert client.start_workflow(code.count, steps=1, ifEnded="start").result() == 1
    late = client.start_workflow(code.approval, "8", timeout="500ms", retry_policy={"maxAttempts": 2}).wait()
    assert "has not ended within the timeout" in str(late.error)
    with pytest.raises(WorkflowFailedError, match=r"in_vain.* is failed: .*no stock"):
        client.start_workflow(code.in_vain, id="in_vain").result()
    (span,) = client.workflow_timeline("in_vain", status="failed")
    assert "no stock" in str(span.error)
    assert main.run(["workflow", "timeline", "in_vain", "--status", "failed", "--server", client.server]) == 0
    assert capsys.readouterr().out.splitlines()[-1].split()[:4] == [
        str(span.event),
        "activity",
        span.name,
        "failed",
    ]
    with pytest.raises(TypeError, match="order"):
        client.start_workflow(code.approval)


@dataclass
class Status:
    said: list[str]
    seen: list[str]


class Approval(Protocol):
    def decide(self, word: str) -> None: ...
    def status(self) -> Status: ...
    def look(self, who: str) -> int: ...


@pytest.mark.slow
def test_declared_messages_are_checked_and_their_results_typed(shop: Shop, client: Client) -> None:
    shop.worker()
    run = client.start_workflow(code.approval, "7", update=(Approval.look, "Ada"))
    assert run.answer(Approval.look) == 1
    flow = start(code.approval, "7")
    flow.update(Approval.look, "Ada")
    for handle in (run, flow):
        assert handle.update(Approval.look, who="Bob") == 2
        assert handle.query(Approval.status) == Status(said=[], seen=["Ada", "Bob"])
        with pytest.raises(TypeError, match="missing a required argument: 'word'"):
            handle.signal(Approval.decide)
        with pytest.raises(TypeError, match="is not a message: give its name, or a method"):
            handle.signal(code.approval)
        handle.signal(Approval.decide, "yes")
    assert run.result() == flow.result == "7: yes"


def test_start_message_is_sent_with_its_arguments() -> None:
    _, body = payloads.start_request(
        "shop.approval", (), {"signal": start_message(Approval.decide, word="yes")}
    )
    assert body["signal"] == {"name": "decide", "args": ["yes"], "kwargs": {}}


@pytest.mark.slow
def test_messages_can_be_sent_with_the_start(shop: Shop, client: Client) -> None:
    """All callers reach one workflow, whichever of them starts it."""

    def look(who: str) -> tuple[str, int]:
        run = client.start_workflow(code.approval, "7", id="order-7", if_running="use", update=("look", who))
        return run.run_id, run.answer()

    shop.worker()
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(look, "abcd"))
    assert len({run_id for run_id, _ in answers}) == 1
    assert sorted(seen for _, seen in answers) == [1, 2, 3, 4]
    ended = client.start_workflow(
        code.approval, "8", id="order-7", if_running="use", signal=("decide", "yes")
    )
    assert ended.result() == "7: yes"
    new = client.start_workflow(code.approval, "8", id="order-7", signal={"name": "decide", "args": ["no"]})
    assert new.result() == "8: no"


@pytest.mark.slow
def test_with_a_codec_nothing_is_readable(
    shop: Shop, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOCSIN_WORKFLOW_CODEC", "workflows.shop:codec")
    shop.worker(TOCSIN_WORKFLOW_CODEC="workflows.shop:codec")
    run = client.start_workflow(code.secretive, "tea-leaves", id="s", signal=("say", "tea-pot"))
    assert run.result() == "tea-leavestea-leaves2tea-pot"
    output = client.run(run.run_id).output
    assert output is not None
    assert output.text == '"tea-leavestea-leaves2tea-pot"'
    order = client.start_workflow(code.approval, "tea-cup", id="order-7", update=("look", "tea-maker"))
    assert order.answer() == 1
    assert order.query("status") == {"said": [], "seen": ["tea-maker"]}
    shop.platform.client.get("/workflows/order-7")
    assert "not <str>" in str(client.start_workflow(code.count, "tea-spoon").wait().error)
    task = {
        "workflow": {"name": code.resumes.name, "args": ["tea-bag"], "kwargs": {"options": {"a": "tea-a"}}}
    }
    assert client.create_job({"name": "brew", "task": task}).task == task
    client.apply([{"name": "brew", "task": task}])
    assert client.job("brew").version == 1
    client.update_job("brew", {"task": {"workflow": {"kwargs": {"options": {"b": "tea-b"}}}}})
    assert client.workflow(client.start_run("brew").run_id).result() == ["tea-bag" * 2, "tea-a", "tea-b"]
    for table in (
        "runs",
        "jobs",
        "workflow_events",
        "workflow_inbox",
        "run_outputs",
        "audit_events",
        "idempotency_keys",
    ):
        matching_rows = shop.platform.database.execute(
            f"SELECT count(*) FROM {table} x WHERE x::text LIKE '%tea-%' OR x::text LIKE '%{b'tea-'.hex()}%'"  # type: ignore[arg-type]
        ).fetchone()
        assert matching_rows == (0,), table


@pytest.mark.slow
def test_command_line_sends_words_as_they_are_typed(shop: Shop) -> None:
    shop.worker()
    server = str(shop.platform.client.base_url)
    start = ("workflow", "start", "workflows.shop.approval", "77950e8", "--id", "order-7", "--server", server)
    code, output, errors = tocsin(*start, "--update", "look", "--update-arg", "1.10")
    assert code == 0, errors
    assert output.splitlines()[0] == "1"
    code, _, errors = tocsin(
        *start, "--if-running", "use", "--signal", "decide", "--signal-arg", "NaN", "--wait"
    )
    assert code == 0, errors
    assert 'result: "77950e8: NaN"' in errors
    _, _, errors = tocsin(*start[:4], "--if-ended", "refuse", "--server", server)
    assert "warning: ifEnded: refuse has no effect without an ID" in errors


@pytest.mark.slow
def test_outcome_of_an_update_can_be_requested_again(
    incidents: Incidents, client: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    run = client.workflow(incidents.start("wallet"))
    with pytest.raises(StillRunningError) as late:
        run.with_options(timeout=0).update("deposit", 5)
    run.pause()
    incidents.worker()
    incidents.wait_for(run.run_id, "paused")
    run.resume()
    assert run.answer(id=late.value.answer_id, timeout=PATIENCE) == 5
    assert [run.with_options(id="second").update("deposit", amount=2) for _ in range(2)] == [7, 7]
    assert (
        main.run(
            ["workflow", "update", "wallet", "deposit", "2", "--id", "second", "--server", client.server]
        )
        == 0
    )
    assert capsys.readouterr().out == "7\n"


@pytest.mark.slow
def test_failed_workflow_shows_its_traceback_and_is_reset(incidents: Incidents, client: Client) -> None:
    worker = incidents.worker()
    run = client.workflow(incidents.start("transfer"))
    with pytest.raises(WorkflowFailedError) as failure:
        run.result()
    assert 'raise KeyError("typo")' in str(failure.value.traceback)
    worker.wait_for_line('raise KeyError\\("typo"\\)')
    incidents.ledger("transfer").fix()
    assert run.reset().result() == "credit"


@pytest.mark.slow
@pytest.mark.layouts("command")  # needs other kinds of tasks
def test_workflows_and_jobs_are_executed_in_one_call(shop: Shop, client: Client) -> None:
    shop.worker()
    assert client.execute_workflow(code.count, 2, pause=0, id="two") == 2
    assert client.execute_workflow(code.count.with_args(1, pause=0)) == 1
    with pytest.raises(WorkflowFailedError, match="no stock"):
        client.execute_workflow(code.in_vain)
    with pytest.raises(StillRunningError):
        client.execute_workflow(code.approval, "1", wait_timeout=timedelta(0))
    with pytest.raises(WorkflowFailedError, match="has not ended within the timeout"):
        client.execute_workflow(code.approval, "2", timeout=timedelta(milliseconds=100))
    client.create_job({"name": "ping", "task": {"http": {"url": f"{shop.receiver.url}/ok"}}})
    run = client.execute_job("ping", wait_timeout=PATIENCE)
    assert (run.status, run.output and run.output.text) == ("succeeded", "ok")
    client.update_job("ping", {"pool": "without-workers"})
    with pytest.raises(StillRunningError):
        client.execute_job("ping", wait_timeout=0)


@pytest.mark.slow
def test_many_workflows_are_started_independently(shop: Shop, client: Client) -> None:
    shop.worker()
    waiting = {"workflow": code.approval, "args": ["7"], "id": "order-9"}
    client.start_workflow(code.approval, "7", id="order-9")
    starts = [code.count.with_args(1, pause=0), waiting, {"workflow": code.count, "steps": 2, "pause": 0}]
    first, refused, last = client.start_workflows(starts, labels={"batch": "b"})
    assert (first.result(), refused.code, last.result()) == (1, "workflow_id_taken", 2)
    assert len(client.request("GET", "/workflows", params={"label": "batch=b"}).body["items"]) == 2
