"""User journeys: from an alert to a successful run, failures with one cause, and stuck runs."""

from __future__ import annotations

import re
import uuid
from datetime import timedelta

import httpx
import pytest
from playwright.sync_api import expect

from tests.api.console.conftest import Console, User
from tests.support.command_line import tocsin
from tocsin.model.status import FINAL


@pytest.mark.slow
def test_login_leads_back_to_the_page_and_sets_a_cookie_that_scripts_cannot_read(console: Console) -> None:
    page = console.open("runs?tab=failed", role=None)
    token = page.get_by_label("Token")
    expect(token).to_be_focused()
    page.keyboard.type("tcn_wrong")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("token")
    page.keyboard.type(console.tokens["viewer"])
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="Runs")).to_be_visible()
    assert page.url.endswith("/ui/runs?tab=failed")
    (session,) = [cookie for cookie in page.context.cookies() if cookie["name"] == "tocsin_session"]
    assert (session["httpOnly"], session["sameSite"]) == (True, "Strict")
    assert "tocsin_session" not in page.evaluate("document.cookie")
    page.locator("header").get_by_text("billing", exact=True).click()
    expect(page.get_by_text("viewer in billing")).to_be_visible()
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Token")).to_be_visible()


def _dismiss_failures(console: Console) -> None:
    """Dismiss earlier failures, so that the front page shows only those of this test."""
    client = console.platform.client
    count = client.get("/runs/summary?unresolved=true").json()["count"]
    assert client.post("/dead-letters/discard", json={"filter": {}, "expect": count}).status_code == 200


@pytest.mark.ci_cases("keyboard")
@pytest.mark.slow
@pytest.mark.parametrize("device", ["mouse", "keyboard"])
@pytest.mark.long
def test_four_journeys_need_few_clicks_and_no_mouse(console: Console, device: str) -> None:
    platform = console.platform
    _dismiss_failures(console)
    user = User(page := console.open(), device)

    # From an alert to a run that succeeded.
    name, _ = console.failed("/status/500?times=1")
    user.begin()
    user.use(page.get_by_role("link", name=name))
    user.use(page.get_by_role("button", name="Retry"))
    expect(page.locator(".title .state")).to_have_text("Succeeded")
    user.arrive("from an alert to a run that succeeded", 4)

    # Why did it not run last night?
    name, job = console.job("/ok", schedule="0 5 * * *")
    platform.client.post(f"/jobs/{job}/pause", json={"reason": "audit"})
    user.begin()
    user.use(page.get_by_label("Pages").get_by_role("link", name="Jobs"))
    page.keyboard.press("/")
    page.keyboard.type(name)
    page.keyboard.press("Enter")
    user.use(page.get_by_role("link", name=name))
    expect(page.get_by_text("the job is paused by ada-admin: audit")).to_be_visible()
    user.arrive("why did it not run last night", 2)

    # All failures with one cause, and only those.
    name, job = console.job("/status/500?times=3")
    runs = [platform.trigger(job) for _ in range(3)]
    platform.wait(lambda: all(platform.run(run)["status"] == "failed" for run in runs))
    page.goto(console.url)
    user.begin()
    user.use(page.locator("li", has_text=name).get_by_role("link", name="3 runs"))
    user.use(page.locator("summary", has_text="Retry all 3"))
    user.use(page.get_by_role("button", name="Retry 3 runs"))
    expect(page.get_by_role("status")).to_have_text("Retrying 3 runs.")
    user.arrive("all failures with one cause", 4)

    # What is stuck, and who can free it?
    limit = {"key": f"dock-{device}", "max": 1}
    holder, first = console.job("/hold", concurrency=limit)
    name, second = console.job("/ok", concurrency=limit)
    holding = platform.trigger(first)
    platform.wait(lambda: platform.run(holding)["status"] == "running")
    before = (platform.now() - timedelta(minutes=5)).isoformat()
    waiting = platform.client.post(f"/jobs/{second}/runs", json={"nominalTime": before}).json()["runId"]
    platform.wait(lambda: platform.run(waiting)["status"] == "waiting")
    page.goto(console.url)
    user.begin()
    user.use(page.locator("article", has_text=name).get_by_role("link", name=holder))
    expect(page.get_by_role("heading", name=holder)).to_be_visible()
    user.arrive("what is stuck", 2)
    for run in (holding, waiting):
        platform.client.post(f"/runs/{run}/cancel")


@pytest.mark.slow
def test_focus_stays_when_rows_are_added_and_removed(console: Console) -> None:
    refresh = "document.dispatchEvent(new Event('visibilitychange'))"
    owner = f"focus-{uuid.uuid4().hex[:8]}"
    oldest, middle, _ = (console.job("/ok", owner=owner)[0] for _ in range(3))
    page = console.open(f"jobs?owner={owner}")
    page.get_by_role("link", name=middle).focus()
    console.job("/ok", owner=owner)
    page.evaluate(refresh)
    expect(page.locator("tbody tr")).to_have_count(4)
    expect(page.get_by_role("link", name=middle)).to_be_focused()
    console.platform.client.delete(f"/jobs/name:{oldest}")
    page.evaluate(refresh)
    expect(page.locator("tbody tr")).to_have_count(3)
    expect(page.get_by_role("link", name=middle)).to_be_focused()


@pytest.mark.slow
def test_failed_run_is_found_explained_and_retried_until_it_succeeds(console: Console) -> None:
    name, run = console.failed("/status/500?times=1")
    page = console.open()
    page.get_by_role("link", name=name).click()
    expect(page.get_by_role("heading", name=name)).to_be_visible()
    expect(page.locator(".note.failed")).to_contain_text("500")
    page.get_by_role("button", name="Retry").click()
    expect(page.locator(".title .state")).to_have_text("Succeeded")  # without a reload
    assert page.url.endswith(f"/ui/runs/{run}")
    expect(page.locator(".attempts tbody tr")).to_have_count(2)
    page.goto(console.url)
    expect(page.get_by_role("link", name=name)).to_have_count(0)


@pytest.mark.gate
@pytest.mark.long
def test_run_is_retried_with_another_input(console: Console) -> None:
    task = {"http": {"url": f"{console.receiver.url}/echo", "json": {"zeta": 1, "amount": 1e22}}}
    _, job = console.job("/echo", task=task)
    run = console.platform.wait_for_end(console.platform.trigger(job))
    page = console.open(f"runs/{run['runId']}")
    page.get_by_role("link", name="Edit and retry").click()
    text = page.get_by_label("Task")
    written = text.input_value()
    text.fill(written.replace("http:", "htpp:", 1))
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_role("alert")).to_contain_text("#/task")
    text.fill(written.replace("zeta: 1", "zeta: two"))
    page.get_by_role("button", name="Retry").click()
    expect(page.locator(".title .state")).to_have_text("Succeeded")
    new_run = page.url.rpartition("/")[2]
    assert console.platform.client.get(f"/runs/{new_run}").json()["keptTime"] == run["nominalTime"]
    login = {
        "TOCSIN_API_URL": str(console.platform.client.base_url),
        "TOCSIN_TOKEN": console.tokens["editor"],
    }
    code, _, stderr = tocsin("run", "retry", new_run, "--set", "http.json.amount=5", "--wait", **login)
    assert code == 0, stderr
    bodies = [request.body for request in console.receiver.requests(lambda request: "zeta" in request.body)]
    assert bodies == [
        '{"zeta":1,"amount":1e+22}',
        '{"zeta":"two","amount":1e+22}',
        '{"zeta":"two","amount":5}',
    ]
    assert console.platform.client.get(f"/jobs/{job}").json()["version"] == 1


@pytest.mark.gate
@pytest.mark.long
def test_retry_by_cause_retries_only_failures_with_that_cause(console: Console) -> None:
    name, job = console.job("/status/500")
    runs = [console.platform.trigger(job) for _ in range(12)]
    slow, late = console.failed("/hold", timeout="1s")
    console.platform.wait(lambda: all(console.platform.run(run)["status"] in FINAL for run in runs))
    page = console.open(f"runs?tab=unresolved&name={name}")
    page.get_by_role("link", name=re.compile("HTTP 500 from 127.0.0.1")).click()
    console.platform.wait_for_end(console.platform.trigger(job))
    page.get_by_text("Retry all 12").click()
    page.get_by_role("button", name="Retry 12 runs").click()
    expect(page.get_by_role("heading", name="The number of runs has changed")).to_be_visible()
    assert {console.platform.run(run)["redriven"] for run in runs} == {False}
    page.goto(console.url + f"runs?tab=unresolved&name={name}")
    page.get_by_text("Retry all 13").click()
    page.get_by_role("button", name="Retry 13 runs").click()
    expect(page.get_by_role("status")).to_have_text("Retrying 13 runs.")
    console.platform.wait(lambda: all(console.platform.run(run)["redriven"] for run in runs))
    assert not console.platform.run(late)["redriven"], slow


@pytest.mark.long
def test_400_failures_are_retried_from_the_front_page(console: Console) -> None:
    name, _ = console.job("/ok")
    database = console.platform.database

    def fail(count: int) -> None:
        database.execute(
            "WITH failed AS (INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version,"
            " tier, task_kind, reason, finished_at) SELECT partition_id, job_id, now() - n * interval '1 microsecond',"
            " 'failed', 'schedule', 1, 1, tier, task_kind, 'bad_answer', now() FROM jobs, generate_series(1, %s) n"
            " WHERE name = %s RETURNING partition_id, job_id, scheduled_at, finished_at)"
            " INSERT INTO dead_runs SELECT * FROM failed",
            (count, name),
        )

    def retry(count: int) -> None:
        user.begin()
        user.use(page.get_by_text(f"Retry {count}", exact=True))
        user.use(page.get_by_role("button", name=f"Retry {count} runs"))
        user.arrive(f"retry of {count} runs", 4)

    fail(399)
    page = console.open(java_script_enabled=False)  # live updates would correct the number
    user = User(page, "mouse")
    fail(1)
    retry(399)
    expect(page.locator("main")).to_contain_text("400 runs match, not 399")
    page.goto(console.url)
    retry(400)
    succeeded = "SELECT count(*) FROM runs JOIN jobs USING (job_id) WHERE name = %s AND status = 'succeeded'"
    console.platform.wait(lambda: database.execute(succeeded, [name]).fetchone() == (400,))


@pytest.mark.slow
def test_waiting_run_shows_its_cause_and_remedy(console: Console) -> None:
    limit = {"key": "warehouse", "max": 1}
    holder, first = console.job("/hold", concurrency=limit)
    name, second = console.job("/ok", concurrency=limit)
    holding = console.platform.trigger(first)
    console.platform.wait(lambda: console.platform.run(holding)["status"] == "running")
    waiting = console.platform.trigger(second)
    console.platform.wait(lambda: console.platform.run(waiting)["status"] == "waiting")
    page = console.open(f"runs/{waiting}")
    cause = page.locator(".note.waiting")
    expect(cause).to_contain_text('Waiting for a free slot in "warehouse" (1 of 1 in use).')
    cause.get_by_role("link", name=holder).click()
    page.get_by_text("Cancel", exact=True).click()
    page.get_by_role("button", name="Cancel this run").click()
    expect(page.locator(".title .state")).to_have_text("Cancelled")
    assert console.platform.wait_for_end(waiting)["status"] == "succeeded", name


@pytest.mark.slow
def test_run_shows_that_its_pool_has_no_workers(console: Console) -> None:
    _, job = console.job("/ok", pool="gpu")
    run = console.platform.trigger(job)
    console.platform.wait(lambda: console.platform.run(run)["status"] == "queued")
    page = console.open(f"runs/{run}")
    expect(page.locator(".note.waiting")).to_contain_text("No worker takes runs of tier default, pool gpu.")
    expect(page.locator(".note.waiting")).to_contain_text("tocsin worker --tier default --pool gpu")
    login = {
        "TOCSIN_API_URL": str(console.platform.client.base_url),
        "TOCSIN_TOKEN": console.tokens["viewer"],
    }
    code, explanation, fix = tocsin("run", "why", run, **login)
    assert (code, explanation) == (0, "No worker takes runs of tier default, pool gpu.\n")
    assert "tocsin worker --tier default --pool gpu" in fix
    console.platform.client.post(f"/runs/{run}/cancel")


@pytest.mark.slow
def test_without_script_everything_can_be_read_and_a_run_be_retried(console: Console) -> None:
    _, run = console.failed("/status/500?times=1")
    page = console.open(f"runs/{run}", java_script_enabled=False)
    with page.expect_navigation():  # a reload fails while the form's response replaces the page
        page.get_by_role("button", name="Retry").click()
    console.platform.wait_for_end(run)
    page.reload()
    expect(page.locator(".title .state")).to_have_text("Succeeded")


@pytest.mark.slow
def test_viewer_has_no_working_button_and_the_server_refuses_as_well(console: Console) -> None:
    _, run = console.failed()
    page = console.open(f"runs/{run}", role="viewer")
    expect(page.get_by_role("button", name="Retry")).to_be_disabled()
    page.goto(console.url)
    expect(page.locator("main").locator("form[method=post] button:enabled, .confirm")).to_have_count(0)
    cookie = {"tocsin_session": console.tokens["viewer"]}
    answer = httpx.post(f"{console.url}runs/{run}/retry", cookies=cookie)
    assert (answer.status_code, "editor" in answer.text) == (403, True)


@pytest.mark.parametrize(
    "headers",
    [
        {"sec-fetch-site": "cross-site"},
        {"sec-fetch-site": "same-site"},
        {"origin": "https://evil.example"},
        {"origin": "null"},
    ],
)
def test_change_that_another_site_requests_is_refused(console: Console, headers: dict[str, str]) -> None:
    _, run = console.failed()
    base = str(console.platform.client.base_url)
    for address in (f"{console.url}runs/{run}/retry", f"{base}/runs/{run}/retry"):
        answer = httpx.post(address, cookies={"tocsin_session": console.tokens["admin"]}, headers=headers)
        assert answer.status_code == 403
        assert "another site" in answer.text
    assert not console.platform.run(run)["redriven"]


@pytest.mark.slow
def test_link_on_another_site_leads_to_the_page_without_a_new_login(console: Console) -> None:
    page = console.open()
    page.goto("about:blank")  # the browser sends no strict cookie from there
    page.set_content(f'<a href="{console.url}runs?tab=failed">alert</a>')
    page.get_by_role("link", name="alert").click()
    expect(page.get_by_role("heading", name="Runs")).to_be_visible()
    assert page.url.endswith("/ui/runs?tab=failed")
