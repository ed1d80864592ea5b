"""One search for jobs, runs and workflows."""

from __future__ import annotations

import re

import pytest

from tests.support.api import Api
from tocsin.store.jobs import search
from tocsin_api.console.job_list_page import term


def listed(api: Api, place: str, text: str) -> list[str]:
    page = api.http.get(f"/ui/{place}", params={"q": text})
    assert page.status_code == 200, page.text
    return re.findall(r'<td class="main"><a href="jobs/job_\w+">([^<]+)', page.text)


@pytest.mark.slow
def test_jobs_are_found_in_any_case_by_name_owner_label_and_description(api: Api) -> None:
    api.job("Nightly-Close", owner="Data team", description="Books the <b>invoices</b>")
    api.job("fx-rates", labels={"env": "prod"})
    matches = {
        "NIGHTLY": ["Nightly-Close"],
        "<b>Invoices": ["Nightly-Close"],
        'owner:"data team"': ["Nightly-Close"],
        "label:env=PROD": ["fx-rates"],
        "kind:http": ["fx-rates", "Nightly-Close"],
        "<script>": [],
    }
    for place in ("search", "jobs"):
        assert {text: listed(api, place, text) for text in matches} == matches
        assert "<script>" not in api.http.get(f"/ui/{place}?q=<script>").text


def test_id_leads_to_its_page(api: Api) -> None:
    job = api.job()["jobId"]
    run = api.http.post(f"/jobs/{job}/runs").json()["runId"]
    workflow = api.http.post("/workflows", json={"workflow": "shop.order", "id": "order-7"}).json()["runId"]
    for place, text, target in (
        ("search", job, job), ("search", f" {run.upper()} ", run), ("jobs", run, run), ("search", "order-7", workflow),
    ):  # fmt: skip
        response = api.http.get(f"/ui/{place}", params={"q": text}, follow_redirects=False)
        assert response.headers["location"].endswith(f"/{target}")
        assert api.http.get(f"/ui/{response.headers['location']}").status_code == 200
    assert f"runs/{workflow}" in api.http.get("/ui/search?q=ORDER-").text
    assert "<h1>nightly</h1>" in api.http.get("/ui/jobs/nightly").text


@pytest.mark.slow
def test_runs_are_found_by_a_part_of_the_name_in_any_case(api: Api) -> None:
    run = api.http.post(f"/jobs/{api.job('Nightly-Close')['jobId']}/runs").json()["runId"]
    assert run in api.http.get("/ui/runs?q=nightly-CLOSE").text


@pytest.mark.slow
def test_invalid_search_keeps_the_page_and_names_the_fix(api: Api) -> None:
    for place in ("search", "jobs"):
        response = api.http.get(f"/ui/{place}?q=kind:htpp")
        assert response.status_code == 422
        assert "one of http" in response.text
        assert "kind:htpp" in response.text
        for text in ("", '"', "x" * 501, "../whoami", "a/b", "%", "label:=", "owner:", "é \u202e"):
            assert api.http.get(f"/ui/{place}", params={"q": text}).status_code in (200, 422), text


def test_large_team_learns_what_was_not_searched_or_sorted(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(search, "MAX_SCANNED_JOBS", 2)
    monkeypatch.setattr(search, "MAX_MATCHES", 2)
    for name in ("job-a", "job-b", "job-c"):
        api.job(name)
    assert "too many jobs to sort" in api.http.get("/ui/jobs").text
    page = api.http.get("/ui/jobs?q=job").text
    assert "Words match names only" in page
    assert "Too many jobs match to list them all" in page
    assert ">2+<" in page


@pytest.mark.slow
@pytest.mark.parametrize("owner", ['Data "A" & <b>B</b>', '"', 'a""b', "billing"])
def test_link_of_an_owner_finds_its_jobs(api: Api, owner: str) -> None:
    api.job("theirs", owner=owner)
    api.job("other", owner="other")
    matches = api.http.get("/jobs/search", params={"q": term("owner", owner)}).json()
    assert [job["name"] for job in matches["items"]] == ["theirs"]
