"""List of jobs, page of a job, and its editors."""

from __future__ import annotations

import html
import re
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from markupsafe import Markup
from playwright.sync_api import expect
from starlette.testclient import TestClient

from tests.api.console.conftest import Console
from tests.support.api import Api
from tests.support.run_rows import run_of
from tocsin.config.settings import Settings
from tocsin.store.shards import engine_for
from tocsin_api.app import create_app
from tocsin_api.console import formats, job_charts
from tocsin_api.console.job_editor_pages import EXAMPLE_TASKS


@pytest.mark.slow
def test_job_is_found_paused_with_a_reason_and_run(console: Console) -> None:
    name, job = console.job("/ok", schedule={"cron": "30 2 * * 1-5", "timeZone": "America/New_York"})
    page = console.open("jobs")
    page.get_by_label("Filter jobs").fill(name[4:].upper())
    page.keyboard.press("Enter")
    row = page.locator(f"#{job}")
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(row).to_contain_text("at 02:30 on Monday to Friday, America/New_York")
    expect(row).to_contain_text("never")
    row.get_by_role("link", name=name).click()
    page.locator("summary", has_text="Pause").click()
    page.get_by_label("Reason").fill("new <b>disks</b>")
    page.get_by_role("button", name="Pause").click()
    expect(page.locator(".note.waiting")).to_have_text("new <b>disks</b>")
    expect(page.get_by_text("the job is paused by ada-admin: new <b>disks</b>")).to_be_visible()
    expect(page.locator("#why-title")).to_contain_text("Next scheduled time")
    page.get_by_role("button", name="Run now").click()
    expect(page.locator(".title .state")).to_have_text("Succeeded")
    page.goto(f"{console.url}jobs/{job}")
    expect(page.locator(".days .good")).to_have_count(1)
    expect(page.get_by_text("Created by ada-admin")).to_be_visible()


@pytest.mark.slow
def test_explanation_is_on_the_screen_after_asking(console: Console) -> None:
    name, _ = console.job("/ok", schedule={"cron": "30 2 * * *", "timeZone": "Europe/Berlin"})
    page = console.open(f"jobs/{name}", viewport={"width": 390, "height": 400})
    expect(page.locator(".note.warning code").first).to_have_text("30 3 * * *")
    page.get_by_label("Why did it run").fill("2035-03-09T02:31")
    page.get_by_role("button", name="Explain").click()
    expect(page.get_by_text("02:31 is not a scheduled time")).to_be_in_viewport()


@pytest.mark.slow
def test_backfill_is_previewed_with_its_number_and_started(console: Console) -> None:
    _, job = console.job("/ok", schedule="0 5 * * *")
    client, today = console.platform.client, console.platform.now().date()
    page = console.open(f"jobs/{job}")
    page.get_by_role("link", name="Backfill").click()
    page.get_by_label("First day").fill(f"{today - timedelta(days=3)}")
    page.get_by_label("Last day").fill(f"{today - timedelta(days=2)}")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_text("2 never run")).to_be_visible()
    assert client.get(f"/backfills?job={job}").json()["items"] == []
    page.get_by_role("button", name="Start 2 runs").click()
    expect(page.get_by_role("status")).to_have_text("Started a backfill of 2 runs.")
    console.platform.wait(lambda: client.get(f"/backfills?job={job}").json()["items"][0]["endedAt"])
    page.reload()
    expect(page.get_by_role("region", name="Backfills")).to_contain_text(
        re.compile("Ended.*2 of 2 runs succeeded")
    )


@pytest.mark.slow
def test_backfill_is_cancelled_after_a_confirmation_with_its_number(console: Console) -> None:
    _, job = console.job("/ok", schedule="0 5 * * *", pool="unstaffed")
    client, today = console.platform.client, console.platform.now().date()
    days = {"from": f"{today - timedelta(days=4)}", "to": f"{today - timedelta(days=2)}"}
    backfill = client.post(f"/jobs/{job}/backfills", json=days).json()["backfillId"]
    page = console.open(f"jobs/{job}")
    page.locator("summary", has_text="Cancel").click()
    assert client.get(f"/backfills/{backfill}").json()["state"] == "running"
    page.get_by_role("button", name="Cancel 3 remaining runs").click()
    expect(page.locator(f"#{backfill}")).to_contain_text("Cancelled")
    client.delete(f"/jobs/{job}?runs=cancel").raise_for_status()


def test_backfill_whose_number_has_changed_is_not_started(api: Api) -> None:
    api.job(schedule="0 5 * * *")
    response = api.http.post(
        "/ui/jobs/nightly/backfills", data={"from": "2026-01-01", "to": "2026-01-03", "total": "2"}
    )
    assert "nothing was started" in response.text
    assert "Start 3 runs" in response.text
    assert api.rows("SELECT count(*) FROM backfills") == [(0,)]


@pytest.mark.gate
@pytest.mark.long
def test_editor_shows_a_concurrent_change_and_keeps_it(console: Console) -> None:
    _, job = console.job("/ok", schedule="0 5 * * *")
    client, page = console.platform.client, console.open(f"jobs/{job}/edit")
    text = page.get_by_label("Definition")
    before = text.input_value()
    assert "retryPolicy:\n  maxAttempts: 1\n" in before
    assert "queueLimit" not in before, "defaults are left out"
    client.patch(f"/jobs/{job}", json={"description": "by a colleague"}).raise_for_status()
    text.fill(before + "owner: [")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("alert")).to_contain_text("Invalid YAML")
    text.fill(before.replace("0 5 * * *", "0 6 * * *"))
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_label("Concurrent change").locator("ins")).to_have_text(
        ["+ description: by a colleague"]
    )
    expect(page.get_by_role("status")).to_contain_text("daily at 06:00")

    client.patch(f"/jobs/{job}", json={"schedule": "0 7 * * *"}).raise_for_status()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_label("Your changes").locator("del")).to_contain_text(["0 7 * * *"])
    expect(page.get_by_role("alert")).to_contain_text("Nothing has been saved")
    assert client.get(f"/jobs/{job}").json()["version"] == 3
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Runs daily at 06:00")).to_be_visible()
    assert client.get(f"/jobs/{job}").json()["description"] == "by a colleague"


@pytest.mark.parametrize("form", [{"text": "owner: me"}, {"text": "owner: me", "version": "1", "base": "[1"}])
def test_editor_refuses_a_form_without_its_starting_point(api: Api, form: dict[str, str]) -> None:
    api.job()
    response = api.http.post("/ui/jobs/nightly/edit", data={**form, "action": "save"})
    assert response.status_code == 422
    assert "owner: me</textarea>" in response.text
    assert api.rows("SELECT version FROM jobs") == [(1,)]


@pytest.mark.slow
def test_job_is_created_run_with_input_copied_and_deleted(console: Console) -> None:
    name, client = f"new-{uuid.uuid4().hex[:8]}", console.platform.client
    definition = (
        f"name: {name}\ntask:\n  http:\n    url: {console.receiver.url}/echo\n    json:\n      {name}: 1\n"
    )
    page = console.open("jobs", permissions=["clipboard-read", "clipboard-write"])
    page.get_by_role("link", name="New job").click()
    page.get_by_label("Definition").fill(definition + "schedule: 0 25 * * *\n")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("alert")).to_contain_text("25")
    page.get_by_label("Definition").fill(definition)
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("status")).to_contain_text("only when started manually")
    assert client.get(f"/jobs/name:{name}").status_code == 404
    page.get_by_role("button", name="Create").click()

    page.get_by_role("link", name="Run with input").click()
    text = page.get_by_label("Task")
    text.fill(text.input_value().replace(f"{name}: 1", f"{name}: 2"))
    page.get_by_label("Scheduled time").fill("yesterday 07:00")
    page.get_by_role("button", name="Run", exact=True).click()
    expect(page.locator(".title .state")).to_have_text("Succeeded")
    (request,) = console.receiver.requests(lambda request: name in request.body)
    assert request.body == f'{{"{name}":2}}'
    assert request.headers["tocsin-nominal-time"].endswith("T07:00:00Z")

    page.goto(f"{console.url}jobs/{name}")
    page.get_by_role("button", name="Copy as YAML").click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == definition
    page.locator("summary", has_text="Delete").click()
    page.get_by_role("button", name="Delete the job").click()
    expect(page.get_by_role("status")).to_have_text("Deleted 1 job.")
    assert client.get(f"/jobs/name:{name}").status_code == 404


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("kind", EXAMPLE_TASKS)
def test_example_of_a_new_job_is_valid_and_has_a_page(database_url: str, tmp_path: Path, kind: str) -> None:
    (policy := tmp_path / "policy.yaml").write_text("kubernetes: {teams: {default: [{namespace: reports}]}}")
    with TestClient(create_app(Settings(database_url=database_url, policy_file=str(policy)))) as http:
        form = http.get(f"/ui/new-job?kind={kind}").text
        (text,) = re.findall(r"<textarea[^>]*>(.*)</textarea>", form, re.DOTALL)
        page = http.post("/ui/new-job", data={"text": html.unescape(text), "action": "save"})
    engine_for(database_url).dispose()
    assert "Created 1 job." in page.text
    assert f'<span class="kind">{kind}</span> <code>' in page.text


@pytest.mark.slow
def test_deletion_cancels_unfinished_runs_only_on_request(api: Api) -> None:
    for name, form in (("kept", {}), ("cancelled", {"runs": "cancel"})):
        run = api.http.post(f"/jobs/{api.job(name)['jobId']}/runs").json()["runId"]
        assert api.http.post(f"/ui/jobs/{name}", data={"action": "delete", **form}).status_code == 200
        assert api.http.get(f"/runs/{run}").json()["status"] == ("cancelled" if form else "scheduled")


@pytest.mark.parametrize(
    ("statuses", "level"),
    [
        (["cancelled"], "other"),
        (["scheduled", "skipped"], "other"),
        (["succeeded", "running"], "good"),
        (["succeeded", "succeeded", "failed"], "some"),
        (["succeeded", "failed"], "bad"),
    ],
)
def test_day_is_green_only_with_a_success_and_no_failure(statuses: list[str], level: str) -> None:
    clock = formats.clock(datetime(2027, 3, 28, 12, tzinfo=UTC), "Europe/Berlin")
    groups = [{"day": "2027-03-28", "status": status, "count": 1} for status in statuses]
    *earlier, today = job_charts.days(clock, {"items": groups, "complete": True})
    assert today["level"] == level
    assert {day["level"] for day in earlier} == {"none"}
    assert today["end"].timestamp() - today["start"].timestamp() == 23 * 3600


@pytest.mark.slow
def test_day_of_a_cancelled_run_is_not_green_and_links_to_the_run(api: Api) -> None:
    run = api.http.post(f"/jobs/{api.job()['jobId']}/runs").json()["runId"]
    api.http.post(f"/runs/{run}/cancel").raise_for_status()
    page = api.http.get("/ui/jobs/nightly").text
    ((level, link),) = re.findall(r'<li class="(\w+)".*<a href="../([^"]+)"', page)
    assert level == "other"
    assert run in api.http.get(f"/ui/{html.unescape(link)}").text


@pytest.mark.slow
def test_page_leads_with_the_last_result(api: Api) -> None:
    def verdict() -> str:
        (markup,) = re.findall(
            r'<p class="verdict">(.*?)</p>', api.http.get("/ui/jobs/nightly").text, re.DOTALL
        )
        return Markup(markup).striptags()

    api.job()
    assert verdict() == "The job has no runs in its history."
    run_of(api, "nightly", "succeeded", 4)
    assert re.fullmatch(r"The last run succeeded [^.]+\.", verdict())
    run_of(api, "nightly", "failed", 3, "timeout")
    run_of(api, "nightly", "failed", 2, "connection")
    assert re.fullmatch(
        r"The last run failed .+: connection of nightly\. 2 failures in a row; the last .+", verdict()
    )
    run_of(api, "nightly", "running", 1)
    assert verdict().startswith("The latest run is running. An earlier run failed")


@pytest.mark.slow
def test_graph_links_upstream_and_downstream_jobs(console: Console) -> None:
    yearly = {"schedule": "0 5 1 1 *", "paused": True}
    upstream, _ = console.failed()
    name, job = console.job("/ok", after=[upstream, "absent"], **yearly)
    downstream, _ = console.job("/ok", after=name, **yearly)
    page = console.open(f"jobs/{job}")
    expect(page.get_by_label("Upstream jobs").locator("li")).to_have_text(
        [re.compile(rf"{upstream}\s*Failed"), re.compile(r"absent\s*Does not exist")]
    )
    page.locator("summary", has_text="Delete").click()
    expect(page.get_by_text(f"in {downstream} first")).to_be_visible()
    page.keyboard.press("Escape")
    page.get_by_label("Downstream jobs").get_by_role("link", name=downstream).click()
    expect(page.get_by_label("Upstream jobs").get_by_role("link")).to_have_text([name])


@pytest.mark.slow
def test_service_level_of_a_job(console: Console) -> None:
    name, job = console.job("/ok", schedule="0 5 * * *", serviceLevel={"succeedWithin": "3h"})
    page = console.open(f"jobs/{job}")
    level = page.get_by_role("region", name="Service level")
    expect(level).to_have_text(re.compile("No scheduled time has been checked yet."))
    database = console.platform.database
    of_job = "FROM jobs WHERE name = %s"
    database.execute(
        f"INSERT INTO level_days SELECT partition_id, job_id, now(), 'succeed', 1200, 1, 2 {of_job}", (name,)
    )
    database.execute(
        "INSERT INTO breaches SELECT partition_id, job_id, now() - interval '4 hours', 'succeed', now(), 3,"
        f" now() - interval '1 hour', now(), 'late_worker', now() {of_job}",
        (name,),
    )
    page.reload()
    expect(level).to_contain_text(
        "Succeeded within 3 h: 1,199 of 1,200 scheduled times in the last 30 days, 2 excused."
    )
    expect(level.locator("tr")).to_contain_text(
        re.compile("and 2 later times.*No worker started it in time.*recovered")
    )


@pytest.mark.slow
def test_selected_jobs_are_paused_and_run_after_a_confirmation_without_script(console: Console) -> None:
    owner = f"Team {uuid.uuid4().hex[:8]}"
    jobs = sorted(console.job("/ok", owner=owner) for _ in range(3))
    page = console.open(f"jobs?owner={owner}", java_script_enabled=False)

    def select_two() -> None:
        expect(page.get_by_role("button", name="Run selected")).to_be_hidden()
        for name, _ in jobs[:2]:
            page.get_by_label(f"Select {name}").check()

    def run_counts() -> list[int]:
        return [len(console.platform.client.get(f"/jobs/{job}/runs").json()["items"]) for _, job in jobs]

    select_two()
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_role("status")).to_have_text("Paused 2 jobs.")
    expect(page.get_by_label("State").get_by_role("link")).to_have_text(
        ["All 3", "Failing 0", "Active 1", "Paused 2"]
    )
    select_two()
    page.get_by_role("button", name="Run selected").click()
    expect(page.locator("main li")).to_have_text([name for name, _ in jobs[:2]])
    assert run_counts() == [0, 0, 0]
    page.get_by_role("button", name="Run 2 jobs").click()
    expect(page.get_by_role("status")).to_have_text("Started 2 runs.")
    assert run_counts() == [1, 1, 0]


def test_selected_jobs_that_were_not_changed_are_named(api: Api) -> None:
    api.job()
    page = api.http.post("/ui/jobs", data={"action": "pause", "job": ["name:nightly", "name:gone"]}).text
    assert "1 of 2 selected jobs were paused" in page
    assert "gone" in page
    assert "No job is selected" in api.http.post("/ui/jobs", data={"action": "pause"}).text


def test_bars_show_the_latest_run_on_the_right_and_failures_highest() -> None:
    runs = [("failed", 1), ("succeeded", 10), ("succeeded", 5), ("skipped", None)]
    bars = job_charts.recent_bars([{"status": status, "durationSec": seconds} for status, seconds in runs])
    assert bars["paths"] == {
        "failed": "M97 16v-16",
        "succeeded": "M92 16v-12M87 16v-8",
        "skipped": "M82 16v-4",
    }
    assert bars["text"] == "2 succeeded, 1 failed, 1 skipped"
