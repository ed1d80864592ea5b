"""Pages of workflows show what they wait for and why they failed, and no button repeats finished work unasked."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
from playwright.sync_api import Page, expect

from tests.api.console.accessibility import HOSTILE, accessibility_faults
from tests.api.console.conftest import Console
from tests.support.paths import APPS
from tocsin import Client
from tocsin_cli import main

POOL = "charges"
Start = Callable[..., tuple[str, str]]


@pytest.fixture(scope="module")
def worker(served: Console) -> Iterator[None]:
    """Provide a worker with the workflows of these tests, in a pool of its own."""
    process = served.platform.worker(
        TOCSIN_WORKFLOWS="workflows.charges,workflows.stuck,workflows.streaming,workflows.payroll",
        SHOP_URL=served.receiver.url,
        PYTHONPATH=str(APPS),
        TOCSIN_POOLS=POOL,
    )
    yield
    process.kill()


@pytest.fixture
def start(console: Console, worker: None) -> Iterator[Start]:
    """Provide a function that starts a workflow of `stuck`, and returns its ID and run."""
    names = []

    def start_workflow(function: str, *args: Any) -> tuple[str, str]:
        names.append(f"{function}-{uuid4().hex[:8]}")
        body = {"workflow": f"workflows.stuck.{function}", "args": args, "id": names[-1], "pool": POOL}
        return names[-1], console.platform.client.post("/workflows", json=body).raise_for_status().json()[
            "runId"
        ]

    yield start_workflow
    for name in names:
        console.platform.client.delete(f"/jobs/name:{name}?runs=cancel")


@pytest.fixture
def failed(console: Console, worker: None) -> Iterator[tuple[str, str]]:
    """Provide the ID and the run of a workflow that has failed after two activities."""
    order = f"order-{uuid4().hex[:8]}"
    body = {"workflow": "workflows.charges.charge_then_fail", "args": [order], "id": order, "pool": POOL}
    run = console.platform.client.post("/workflows", json=body).json()["runId"]
    assert console.platform.wait_for_end(run)["status"] == "failed"
    yield order, run
    console.platform.client.delete(f"/jobs/name:{order}?runs=cancel")


def _charges(console: Console, order: str) -> int:
    """Wait for the end of the workflow, and return how often it has charged."""
    console.platform.wait_for_end(console.platform.client.get(f"/workflows/{order}").json()["runId"])
    return sum(order in str(request) for request in console.receiver.requests())


@pytest.mark.gate
@pytest.mark.long
def test_repair_offers_the_failed_calls_that_it_would_keep(console: Console, worker: None) -> None:
    order = f"order-{uuid4().hex[:8]}"
    body = {"workflow": "workflows.charges.collect_errors", "args": [order], "id": order, "pool": POOL}
    run = console.platform.wait_for_end(
        console.platform.client.post("/workflows", json=body).json()["runId"]
    )["runId"]
    page = console.open(f"runs/{run}")
    page.get_by_role("button", name="Continue from the failure").click()
    expect(page.locator("table.calls").first).to_contain_text("ConnectionError: the bank is <unreachable>")
    expect(page.locator("main")).to_contain_text("these finished calls run again")
    assert accessibility_faults(page) == []
    page = console.open(f"runs/{run}")  # the check has opened a menu that covers the button
    page.get_by_role("button", name="Continue from the failure").click()
    page.get_by_role("button", name="Repeat and continue").click()
    expect(page).not_to_have_url(re.compile(run))
    assert _charges(console, order) == 1
    assert console.platform.client.get(f"/workflows/{order}").json()["status"] == "succeeded"


@pytest.mark.gate
@pytest.mark.long
def test_stopped_repair_asks_which_functions_may_run_again(console: Console, worker: None) -> None:
    month, platform = f"payroll-{uuid4().hex[:8]}", console.platform
    body = {"workflow": "workflows.payroll.payroll", "args": [month], "id": month, "pool": POOL}
    platform.wait_for_end(platform.client.post("/workflows", json=body).json()["runId"])
    run = platform.wait_for_end(platform.client.post(f"/workflows/{month}/reset", json={}).json()["runId"])[
        "runId"
    ]
    page = console.open(f"runs/{run}")
    page.get_by_role("button", name="Continue from the failure").click()
    expect(page.locator("pre.error")).to_contain_text("before workflows.payroll.pay('<Ada>', 1)")
    assert accessibility_faults(page) == []
    page = console.open(f"runs/{run}")  # the check has opened a menu that covers the button
    page.get_by_role("button", name="Continue from the failure").click()
    page.get_by_label("workflows.payroll.pay").check()
    page.get_by_role("button", name="Continue", exact=True).click()
    expect(page).not_to_have_url(re.compile(run))
    assert (
        platform.wait_for_end(platform.client.get(f"/workflows/{month}").json()["runId"])["status"]
        == "succeeded"
    )


@pytest.mark.slow
def test_main_button_continues_without_repeating(console: Console, failed: tuple[str, str]) -> None:
    order, run = failed
    page = console.open(f"runs/{run}")
    expect(page.locator(".title .primary")).to_have_text("Continue from the failure")
    expect(page.locator("pre.output").first).to_contain_text('raise KeyError("b")')
    page.locator(".title .primary").click()
    expect(page).not_to_have_url(re.compile(run))
    assert _charges(console, order) == 2
    assert run not in console.platform.client.get("/dead-letters").text
    expect(page.get_by_role("heading", level=1)).to_have_text(order)
    assert _described(console, order, "previousRunId") == run
    assert console.platform.client.get(f"/workflows/{order}/description").json()["labels"] == {}


@pytest.mark.slow
def test_stale_button_leads_to_the_newer_run(console: Console, failed: tuple[str, str]) -> None:
    _, run = failed
    page = console.open(f"runs/{run}")
    newer = console.platform.client.post(f"/workflows/{run}/reset", json={}).json()["runId"]
    page.locator(".title .primary").click()
    expect(page).to_have_url(re.compile(newer))
    expect(page.get_by_text("the workflow was already continued")).to_be_visible()


@pytest.mark.long
def test_finished_work_inside_a_failed_child_is_counted(
    console: Console, start: Start, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    name, run = start("deliver")
    client = console.platform.client
    assert console.platform.wait_for_end(run)["status"] == "failed"
    preview = client.post("/runs/retry-preview", json={"runs": [run]}).json()
    assert preview == {"workflows": 1, "finished": {"workflows.stuck.import_row": 2}}
    causes = client.get("/runs/summary", params={"name": name, "status": "failed", "by": "cause"}).json()
    assert [group["cause"] for group in causes["items"]] == ["raised workflows.stuck.deliver ConnectionError"]

    monkeypatch.setenv("TOCSIN_TOKEN", console.tokens["admin"])
    assert main.run(["workflow", "get", name, "--server", str(client.base_url).removesuffix("v1/")]) == 0
    details = capsys.readouterr().out
    assert re.search(
        "Raised in workflows.stuck.verify.*raise ConnectionError.*--repeat-failed .*--event 5 ",
        details,
        re.DOTALL,
    )

    page = console.open(f"runs/{run}")
    expect(page.locator(".title .primary")).to_have_text("Run again and continue…")
    page.locator(".title .primary").click()
    expect(page.get_by_role("row", name="workflows.stuck.import_row")).to_contain_text("1")


@pytest.mark.long
def test_terminated_workflow_is_named_so_and_can_be_continued(console: Console, start: Start) -> None:
    name, run = start("approve", "invoice-11")
    _described(console, run, "stacks")
    page = console.open(f"runs/{run}")
    page.locator("summary", has_text="Terminate").click()
    page.get_by_label("Reason to terminate").fill("wrong invoice")
    page.get_by_role("button", name="Terminate this workflow").click()
    expect(page.locator("#error")).to_contain_text(re.compile("Terminated.*wrong invoice", re.DOTALL))
    page.get_by_role("button", name="Continue", exact=True).click()
    expect(page.locator("#waits")).to_contain_text("decide")
    assert name in console.open("search?q=workflows.stuck.approve").content()


@pytest.mark.slow
def test_stream_grows_on_the_open_page(console: Console, worker: None) -> None:
    client, name = console.platform.client, f"chat-{uuid4().hex[:8]}"
    body = {"workflow": "workflows.streaming.chat", "id": name, "pool": POOL}
    page = console.open(f"runs/{client.post('/workflows', json=body).json()['runId']}")
    expect(page.locator("#items p").nth(2)).to_contain_text(re.compile("attempt 2Hello.*<b>"))
    client.post(f"/workflows/{name}/signal", json={"name": "close"})
    expect(page.locator("#items p").last).to_contain_text("bye")
    client.delete(f"/jobs/name:{name}?runs=cancel")


@pytest.mark.long
def test_starting_over_asks_first(console: Console, failed: tuple[str, str]) -> None:
    order, run = failed
    page = console.open(f"runs/{run}")
    page.get_by_role("button", name="Start over").click()
    assert _charges(console, order) == 2
    expect(page.get_by_role("row", name="workflows.charges.charge")).to_contain_text("2")
    page.get_by_role("button", name="Start over").click()
    expect(page.get_by_role("heading", name="Start 1 workflow over?")).to_be_hidden()
    assert _charges(console, order) == 4


def _described(console: Console, workflow: str, field: str) -> Any:
    """Wait until a field of the workflow's description has a value."""
    path = f"/workflows/{workflow.replace('/', '%2F')}/description"
    return console.platform.wait(lambda: console.platform.client.get(path).json().get(field))


def _send(page: Page, kind: str, name: str, args: str = "") -> None:
    page.get_by_label("Name of the message").fill(name)
    page.get_by_label("Arguments as JSON").fill(args)
    with page.expect_navigation():
        page.get_by_role("button", name=f"Send {kind}").click()


def _spans(console: Console, run: str) -> list[tuple[str, str]]:
    spans = console.platform.client.get(f"/workflows/{run}/timeline").json()["items"]
    return [(span["kind"], span["status"]) for span in spans]


@pytest.mark.slow
def test_waiting_workflow_shows_its_call_line_and_handlers(console: Console, start: Start) -> None:
    name, run = start("approve", HOSTILE)
    _described(console, run, "stacks")
    page = console.open(f"workflows?tab=running&q={name.upper()}", role="viewer")
    expect(page.locator(f"#{run}")).to_contain_text('Signal "decide", update "comment" or a timer')
    expect(page.get_by_role("navigation", name="State").get_by_role("link", name="Running")).to_have_text(
        "Running 1"
    )
    page.get_by_role("link", name=name).click()
    expect(page.locator(".title .state").first).to_have_text("Running")
    expect(page.locator(".crumbs")).to_contain_text("workflows.stuck.approve")
    expect(page.locator(".stack")).to_contain_text(
        re.compile(r"stuck.py:\d+ in approve await workflow.until")
    )
    expect(page.locator(".handlers")).to_have_text(re.compile("Signals: decide.*status.*comment"))
    expect(page.get_by_role("region", name="Input")).to_contain_text("<img src=x")
    expect(page.locator(".axis")).to_contain_text("now")
    assert accessibility_faults(page) == []


@pytest.mark.gate
@pytest.mark.long
def test_messages_report_their_outcome_and_cancelled_timer_ends(console: Console, start: Start) -> None:
    _, run = start("approve", "invoice-8")
    _described(console, run, "stacks")
    page = console.open(f"runs/{run}")
    _send(page, "signal", "decide", "yes")
    expect(page.get_by_role("alert")).to_contain_text("Invalid JSON")
    expect(page.get_by_label("Arguments as JSON")).to_have_value("yes")
    _send(page, "signal", "decid", "true")
    expect(page.get_by_role("alert")).to_contain_text("no signal decid. Its signals: decide.")
    _send(page, "signal", "decide", "1, 2")
    console.platform.wait(lambda: _described(console, run, "messages")[-1]["state"] == "refused")
    page.goto(f"{console.url}runs/{run}")
    expect(page.locator(".sent tbody tr")).to_have_text(
        [re.compile("Signal decide 1, 2.*Refused", re.DOTALL)]
    )

    assert _spans(console, run) == [("timer", "running")]
    _send(page, "signal", "decide", "false")
    console.platform.wait(lambda: _spans(console, run) == [("timer", "cancelled")])
    _send(page, "signal", "decide", "true")
    assert console.platform.wait_for_end(run)["status"] == "succeeded"
    (timer,) = console.platform.client.get(f"/workflows/{run}/timeline").json()["items"]
    assert (timer["status"], timer["endedAt"]) == ("cancelled", _described(console, run, "messages")[1]["at"])
    page.goto(f"{console.url}runs/{run}")
    expect(page.get_by_role("region", name="Result")).to_contain_text("invoice-8 is approved")
    expect(page.locator(".timeline tbody tr", has_text="Signal")).to_have_count(3)


@pytest.mark.slow
def test_failing_activity_is_shown_with_its_traceback(console: Console, start: Start) -> None:
    name, run = start("onboard", "acme")
    _described(console, run, "problem")
    page = console.open("workflows?tab=stuck")
    expect(page.locator(f"#{run}")).to_contain_text("provider is down")
    page.get_by_role("link", name=name).click()
    pending = page.get_by_role("region", name="Pending")
    expect(pending).to_contain_text(re.compile(r"Attempt \d of 100"))
    expect(pending.locator(".output")).to_contain_text('raise ConnectionError("provider is down")')
    page.locator("summary", has_text="Terminate").click()
    page.get_by_role("button", name="Terminate this workflow").click()
    expect(page.locator(".title .state").first).to_have_text("Cancelled")
    console.platform.wait(lambda: _spans(console, run) == [("activity", "cancelled")])


@pytest.mark.long
def test_console_command_line_and_client_end_a_backoff(
    console: Console, start: Start, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    name, run = start("onboard_patiently")
    platform, token = console.platform, console.tokens["admin"]
    server = console.url.removesuffix("/ui/")

    def wait_for_failures(count: int) -> None:
        path = f"/workflows/{run}/description"
        platform.wait(
            lambda: [item["failures"] for item in platform.client.get(path).json()["pending"]] == [count]
        )

    wait_for_failures(1)
    page = console.open(f"runs/{run}")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_role("button", name="Resume")).to_be_visible()
    expect(page.get_by_role("button", name="Retry now")).to_have_count(0)
    page.get_by_role("button", name="Resume").click()
    page.get_by_role("button", name="Retry now").click()
    wait_for_failures(2)
    monkeypatch.setenv("TOCSIN_TOKEN", token)
    assert main.run(["workflow", "retry-now", name, "--server", server]) == 0
    assert f"retrying the activities of {name}" in capsys.readouterr().err
    wait_for_failures(3)
    with Client(server, token=token) as client:
        client.workflow(name).retry_now()
    assert platform.wait_for_end(run)["status"] == "failed"


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("kind", ["http", "workflow"])
def test_console_command_line_and_client_start_a_waiting_run(
    console: Console, worker: None, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    platform, token, server = console.platform, console.tokens["admin"], console.url.removesuffix("/ui/")
    name = f"patient-{kind}"
    tasks = {
        "http": {"url": f"{console.receiver.url}/status/503"},
        "workflow": {"name": "workflows.charges.charge_then_fail", "args": [name]},
    }
    policy = {"maxAttempts": 4, "initial": "1h", "max": "1h", "jitter": "none"}
    job = {"name": name, "task": {kind: tasks[kind]}, "retryPolicy": policy, "pool": POOL}
    platform.client.post("/jobs", json=job).raise_for_status()
    run = platform.client.post(f"/jobs/name:{name}/runs").json()["runId"]
    in_backoff = """SELECT max(fire_at) FROM triggers JOIN jobs USING (job_id) WHERE name = %s AND deleted_at IS NULL
                    HAVING min(fire_at) > now() + interval '30 min'"""

    def wait_for_backoff() -> None:
        platform.wait(lambda: platform.database.execute(in_backoff, (name,)).fetchone())

    wait_for_backoff()
    page = console.open(f"runs/{run}")
    page.get_by_text("Start now", exact=True).click()
    page.get_by_role("button", name="Start this run").click()
    expect(page.get_by_text("Started 1 run.")).to_be_visible()
    wait_for_backoff()
    monkeypatch.setenv("TOCSIN_TOKEN", token)
    assert main.run(["run", "start-now", run, "--server", server]) == 0
    wait_for_backoff()
    with Client(server, token=token) as client:
        assert client.run(run).start_now().wait().status == "failed"
        client.delete_job(name)


@pytest.mark.slow
def test_woken_workflow_whose_pool_has_no_worker_is_shown_as_stuck(console: Console, start: Start) -> None:
    name, run = start("approve", "invoice-7")
    _described(console, run, "wakesAt")
    console.platform.database.execute("UPDATE jobs SET pool = 'retired' WHERE name = %s", (name,))
    console.platform.database.execute(
        "UPDATE runs SET created_at = created_at - interval '1 min' WHERE job_id IN"
        " (SELECT job_id FROM jobs WHERE name = %s)",
        (name,),
    )
    console.platform.client.post(f"/workflows/{run}/signal", json={"name": "decide", "args": [True]})
    _described(console, run, "problem")
    page = console.open("workflows?tab=stuck")
    expect(page.locator(f"#{run}")).to_contain_text("no worker serves pool retired")
    page.get_by_role("link", name=name).click()
    expect(page.locator("#waits")).to_contain_text("--pool retired")


@pytest.mark.slow
def test_failure_in_a_child_shows_the_line_of_its_activity(console: Console, start: Start) -> None:
    _, run = start("import_file")
    assert console.platform.wait_for_end(run)["status"] == "failed"
    page = console.open(f"runs/{run}")
    expect(page.locator("pre.output").first).to_contain_text('raise PermanentError("row 450 has no price")')


@pytest.mark.long
def test_parent_and_child_link_to_each_other(console: Console, start: Start) -> None:
    name, run = start("purchase", "invoice-9")
    _described(console, f"{name}/approval", "stacks")
    page = console.open(f"workflows/{name}")
    page.get_by_role("region", name="Children").get_by_role("link", name=f"{name}/approval").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"{name}/approval")
    page.locator(".facts").get_by_role("link", name=name).click()
    expect(page).to_have_url(re.compile(run))


@pytest.mark.long
def test_equal_activities_are_folded_and_a_reset_counts_what_it_repeats(
    console: Console, start: Start
) -> None:
    _, run = start("import_rows", 500)
    assert console.platform.wait_for_end(run)["status"] == "succeeded"
    page = console.open(f"runs/{run}")
    expect(page.locator(".timeline tbody tr")).to_have_text(
        [re.compile("import_row . 500, 1 failed"), re.compile("row 450 has no price")]
    )
    assert len(page.content()) < 100_000
    page.get_by_role("link", name="Run again and continue").click()
    expect(page.get_by_role("row", name="workflows.stuck.import_row")).to_contain_text("49")


@pytest.mark.slow
def test_workflow_is_started_from_the_form(console: Console, start: Start) -> None:
    name, run = start("approve", "invoice-10")
    page = console.open(f"runs/{run}")
    page.get_by_role("link", name="Start one like this").click()
    page.get_by_label("Workflow ID").fill(name)
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("is already running")
    console.platform.client.post(f"/workflows/{run}/terminate", json={})
    console.platform.wait_for_end(run)
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(name)
    expect(page).not_to_have_url(re.compile(run))
    assert _described(console, name, "args") == ["invoice-10"]


@pytest.mark.gate
@pytest.mark.long
def test_form_starts_a_delayed_workflow_with_a_limit_and_a_context(console: Console, start: Start) -> None:
    name, run = start("approve", "invoice-11")
    console.platform.client.post(f"/workflows/{run}/terminate", json={})
    page = console.open(f"start-workflow?like={run}")
    fields = {"Workflow ID": name, "Delay": "soon", "Concurrency key": name, "Context": '{"tenant": "<b>7"}'}
    for label, text in fields.items():
        page.get_by_label(label).fill(text)
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("delay")
    assert accessibility_faults(page) == []
    page.get_by_label("Delay").fill("2h")
    page.get_by_label("Delay").press("Enter")
    expect(page.locator("#waits h2")).to_contain_text("Waiting for the end of its delay")
    expect(page.locator("#context dd")).to_have_text("tenant=<b>7")
    limit = console.platform.client.get(f"/jobs/name:{name}").json()["concurrency"]
    assert (limit["key"], limit["max"], _described(console, name, "context")) == (name, 1, {"tenant": "<b>7"})
    page = console.open(f"workflows?q={name}")
    expect(page.locator("#rows tr").first).to_contain_text(re.compile(r"Waiting\s+The end of its delay"))


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("way", ["front page", "selection"])
def test_bulk_retry_continues_workflows(console: Console, failed: tuple[str, str], way: str) -> None:
    order, run = failed
    if way == "selection":
        page = console.open(f"runs?name={order}")
        page.get_by_label("Select all runs").check()
        page.get_by_role("button", name="Retry selected").click()
        expect(page.get_by_text("finished activities are not repeated")).to_be_visible()
        page.get_by_role("button", name="Retry 1 run").click()
    else:
        page = console.open()
        card = page.locator("article", has_text=order)
        card.get_by_text("Continue 1", exact=True).click()
        card.get_by_role("button", name="Continue 1 workflow").click()
    expect(page.get_by_role("status")).to_have_text("Retrying 1 run.")
    assert console.platform.client.get(f"/workflows/{order}").json()["runId"] != run
    assert not console.platform.run(run)["unresolved"]
    assert _charges(console, order) == 2


@pytest.mark.long
def test_notification_of_an_old_workflow_leads_to_the_line_and_the_repair(
    console: Console, worker: None
) -> None:
    platform, order = console.platform, f"order-{uuid4().hex[:8]}"
    channel, _ = console.job("/ok", task={"notice": {"webhook": f"{console.receiver.url}/ok"}})
    task = {"workflow": {"name": "workflows.charges.charge_then_fail", "args": [order]}}
    job = platform.create(order, "", task=task, pool=POOL, notify=channel)
    old = {"nominalTime": (platform.now() - timedelta(days=2)).isoformat()}
    run = platform.wait_for_end(platform.client.post(f"/jobs/{job}/runs", json=old).json()["runId"])["runId"]
    page = console.open()
    expect(page.get_by_role("region", name="Unresolved failures")).to_contain_text(order)
    (message,) = platform.wait(lambda: console.receiver.requests(lambda request: run in request.body))
    page.goto(console.url + json.loads(message.body)["url"].partition("/ui/")[2])
    expect(page.locator("pre.output").first).to_contain_text('raise KeyError("b")')
    page.get_by_role("button", name="Continue from the failure").click()
    expect(page).not_to_have_url(re.compile(run))
    platform.wait_for_end(platform.client.get(f"/workflows/{order}").json()["runId"])
    assert len(console.receiver.requests(lambda request: not request.body and order in str(request))) == 2
    platform.client.delete(f"/jobs/{job}?runs=cancel")


@pytest.mark.gate
@pytest.mark.long
def test_stuck_workflows_of_a_cause_are_changed_together(console: Console, start: Start) -> None:
    names = [start("onboard", account)[0] for account in ("acme", "globex")]
    client = console.platform.client
    console.platform.wait(
        lambda: len(client.get("/workflows?stuck=true&search=onboard-").json()["items"]) == 2
    )
    page = console.open()
    card = page.locator("article", has_text="ConnectionError in workflows.stuck.verify")
    expect(card.get_by_role("link", name="Retry 2 now…")).to_be_visible()
    expect(page.locator("[id^=finding-workflows_stuck]")).to_have_count(0)

    page.goto(f"{console.url}workflows?tab=stuck&q=onboard-")
    page.get_by_role("link", name="Pause all…").click()
    assert accessibility_faults(page) == []
    page.get_by_role("button", name="Pause 2 workflows").click()
    expect(page.get_by_role("status")).to_have_text("Paused 2 workflows.")
    page.get_by_role("link", name="Paused").click()
    page.get_by_role("link", name="Resume all…").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Resume 2 workflows?")
    client.post(f"/workflows/{names[0]}/resume").raise_for_status()
    page.get_by_role("button", name="Resume 2 workflows").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Changed 1 of 2 workflows")
    assert client.get("/workflows?paused=true&search=onboard-").json()["items"] == []


@pytest.mark.slow
def test_workflow_is_found_by_its_label_and_its_steps_unfold(console: Console, start: Start) -> None:
    name, run = start("offer", HOSTILE, {"tocsin/typed": "true"})
    client = console.platform.client
    console.platform.wait(lambda: client.get("/workflows", params={"parent": name}).json()["items"])
    page = console.open("workflows")
    child = page.get_by_role("link", name=f"{name}/")
    expect(page.get_by_role("link", name=name, exact=True)).to_be_visible()
    expect(child).to_have_count(0)
    page.get_by_role("link", name="Show children").click()
    expect(child).to_be_visible()
    page.get_by_label("until").fill("2020-01-01T00:00")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_text("No workflow matches these filters")).to_be_visible()

    page.goto(f"{console.url}search?q=label:customer%3Dc-42")
    page.get_by_role("link", name=name, exact=True).click()
    expect(page.get_by_role("region", name="Input")).to_contain_text(re.compile(r",\s+true\s*$"))
    page.locator(".unfold summary").first.click()
    expect(page.locator(".unfold pre").last).to_contain_text("total of")
    with page.expect_response(page.url):  # a live update
        pass
    expect(page.locator(".unfold pre")).to_have_count(2)

    page.get_by_role("link", name="History").click()
    events = client.get(f"/workflows/{run}/history").json()["items"]
    expect(page.locator("td.number")).to_have_text([str(event["number"]) for event in reversed(events)])
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert [json.loads(line) for line in download.value.path().read_text().splitlines()] == events
