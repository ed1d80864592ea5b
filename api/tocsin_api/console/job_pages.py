"""Page of a job, and its actions: run, pause, resume and delete."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from starlette.responses import Response

from tocsin.ids import parse_job_id
from tocsin.model.status import LIVE, PLANNED_GAPS, RunStatus
from tocsin.model.tasks.task_kinds import describe_target
from tocsin_api.console import job_charts
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.job_documents import as_yaml, describe_schedule
from tocsin_api.console.job_list_page import term
from tocsin_api.console.page import Page, Routes, in_thread

DAYS = 90
COUNTED_RUNS = 10_000
CHARTED_RUNS = 40
UPCOMING_TIMES = 5
CHANGES = 5
BREACHES = 5
BACKFILLS = 5
_AUDITED_PATHS = ("", "/pause", "/resume")
_OPERATIONS = {"createJob": "Created", "updateJob": "Edited", "pauseJob": "Paused", "resumeJob": "Resumed"}


def job_path(page: Page) -> str:
    """Return the API path of the job that the URL identifies by ID or name."""
    text = segment(page.request.path_params["job_id"])
    return f"/jobs/{text}" if parse_job_id(text) else f"/jobs/name:{text.removeprefix('name:')}"


async def principal_and_job(page: Page) -> tuple[Any, dict[str, Any]]:
    """Return the user, and the job that the URL identifies. Raises RefusedError."""
    responses = await page.api.gather(principal=GetRequest("/whoami"), job=GetRequest(job_path(page)))
    raise_refused(responses["principal"], responses["job"])
    return responses["principal"], responses["job"]


async def show(page: Page) -> Response:
    """Render the page of a job."""
    principal, job = await principal_and_job(page)
    requested_time = page.request.query_params.get("at", "")
    audit_requests = _audit_requests(job) if principal["role"] == "admin" else {}
    responses = await page.api.gather(**_requests(page, job, requested_time), **audit_requests)
    details = {name: response for name, response in responses.items() if isinstance(response, dict)}

    def items(name: str) -> list[dict[str, Any]]:
        return list(details[name]["items"]) if name in details else []

    runs = items("runs")
    why = responses.get("why")
    changes = sorted((item for name in audit_requests for item in items(name)), key=lambda item: item["at"])
    return await page.show(
        "job.html",
        principal,
        job=job,
        schedule_text=await in_thread(describe_schedule, job),
        target=(next(iter(job["task"])), describe_target(job["task"])),
        runs=runs,
        latest=_latest(runs),
        has_history="runs" in details,
        durations=job_charts.durations(runs),
        days=job_charts.days(page.clock, details.get("days")),
        summary=details.get("days"),
        why=details.get("why"),
        why_problem=why.problem if isinstance(why, RefusedError) else None,
        requested_time=requested_time,
        backfills=items("backfills"),
        dependencies=details.get("dependencies"),
        gaps=[gap for gap in items("past") if gap["outcome"] == "gap" and gap["reason"] not in PLANNED_GAPS],
        coming=[time for time in items("coming") if time["outcome"] != "run"],
        changes=changes[::-1][:CHANGES],
        operations=_OPERATIONS,
        text=await in_thread(as_yaml, job),
        term=term,
        levels=details.get("levels"),
        breaches=items("breaches"),
    )


def _requests(page: Page, job: dict[str, Any], requested_time: str) -> dict[str, GetRequest]:
    """Return the requests for the sections of a job's page."""
    path = f"/jobs/{job['jobId']}"
    of_job = ("job", job["jobId"])
    now = page.clock.now

    def between(first_day: int, last_day: int) -> list[tuple[str, Any]]:
        start, end = (now + timedelta(days=days) for days in (first_day, last_day))
        return [("from", start.isoformat()), ("to", end.isoformat())]

    by_day = [
        ("name", job["name"]),
        ("by", "status,day"),
        ("zone", page.clock.name),
        ("countLimit", COUNTED_RUNS),
    ]
    requests = {
        "runs": GetRequest(f"{path}/runs", [("limit", CHARTED_RUNS)]),
        "days": GetRequest("/runs/summary", [*by_day, *between(-DAYS, 1)]),
        "past": GetRequest(f"{path}/occurrences", [*between(-7, 0), ("limit", 1000)]),
        "backfills": GetRequest("/backfills", [of_job, ("limit", BACKFILLS)]),
        "dependencies": GetRequest(f"{path}/dependencies"),
    }
    if job["schedule"] or requested_time:
        requests["why"] = GetRequest(f"{path}/why", [("at", requested_time)])
        requests["coming"] = GetRequest(f"{path}/occurrences", [*between(0, 400), ("limit", UPCOMING_TIMES)])
    if job.get("serviceLevel"):
        requests["levels"] = GetRequest("/service-levels", [of_job])
        requests["breaches"] = GetRequest("/breaches", [of_job, ("limit", BREACHES)])
    return requests


def _audit_requests(job: dict[str, Any]) -> dict[str, GetRequest]:
    """Return the requests for a job's changes. The audit log has the paths of requests, with its ID or its name."""
    paths = [
        f"/jobs/{name}{action}" for name in (job["jobId"], f"name:{job['name']}") for action in _AUDITED_PATHS
    ]
    return {path: GetRequest("/audit-events", [("target", path), ("limit", CHANGES)]) for path in paths}


def _latest(runs: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the latest run, the latest result if that run has none, and the number of failures since a success."""
    results = [run for run in runs if run["status"] in (RunStatus.SUCCEEDED, RunStatus.FAILED)]
    success = next((run for run in results if run["status"] == RunStatus.SUCCEEDED), None)
    return {
        "run": runs[0] if runs else None,
        "result": results[0] if results else None,
        "success": success,
        "failures": results.index(success) if success else len(results),
        "at_least": success is None and len(runs) == CHARTED_RUNS,
    }


async def act(page: Page) -> Response:
    """Run, pause, resume or delete a job."""
    fields = await page.form()
    path = job_path(page)
    action = fields.get("action")
    key = str(fields.get("key", ""))
    if action == "run":
        run = await page.api.send("POST", f"{path}/runs", key=key)
        return page.redirect(f"runs/{run['runId']}", "started")
    if action == "delete":
        path = f"/jobs/{(await page.api.get(path))['jobId']}"  # a deleted job has no name
        await page.api.send("DELETE", path, parameters=[("runs", fields.get("runs"))])
        live = (await page.api.get(f"{path}/runs", [("status", ",".join(LIVE)), ("limit", 1000)]))["items"]
        if continuing := [run for run in live if not run["cancelRequested"]]:
            return page.redirect(f"runs/{continuing[-1]['runId']}", "deleted-with-runs", len(continuing))
        return page.redirect("jobs", "deleted")
    action = "resume" if action == "resume" else "pause"
    job = await page.api.send(
        "POST", f"{path}/{action}", {"reason": str(fields.get("reason", "")) or None}, key=key
    )
    return page.redirect(f"jobs/{job['jobId']}", f"{action}d")


ROUTES: Routes = (("GET", "/ui/jobs/{job_id}", show), ("POST", "/ui/jobs/{job_id}", act))
