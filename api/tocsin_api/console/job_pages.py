"""Job pages: the list, a job with its history, and the editor of its definition."""

from __future__ import annotations

from datetime import date, timedelta
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin.model.status import PLANNED_GAPS, RunStatus
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.job_documents import as_yaml, brief, changes_in, describe_schedule
from tocsin_api.console.page import Page, Routes, in_thread

ROWS = 50
DAYS = 90
COUNTED_RUNS = 10_000
UPCOMING_TIMES = 10
TABS = {"": ("All", ""), "active": ("Active", "false"), "paused": ("Paused", "true")}
CHANGES = 5
BREACHES = 5
BACKFILLS = 5
_AUDITED_PATHS = ("", "/pause", "/resume")
_URL_FILTERS = ("q", "owner", "tab", "kind")


async def index(page: Page) -> Response:
    """Render the list of jobs."""
    filters = {name: value for name, value in page.query if name in _URL_FILTERS}
    cursor = page.request.query_params.get("cursor")
    name = f"*{filters['q'].strip('*')}*" if "q" in filters else None
    _, paused = TABS.get(filters.get("tab", ""), TABS[""])
    api_filters = [
        ("name", name),
        ("owner", filters.get("owner")),
        ("kind", filters.get("kind")),
        ("paused", paused),
    ]
    parameters = [*api_filters, ("cursor", cursor), ("limit", ROWS), ("partial", "true")]
    responses = await page.api.gather(principal=GetRequest("/whoami"), jobs=GetRequest("/jobs", parameters))
    raise_refused(responses["jobs"])

    def link(**changed: str) -> str:
        """Return the URL of this list with changed filters."""
        parts = {name: value for name, value in {**filters, **changed}.items() if value}
        return "jobs" + (f"?{urlencode(parts)}" if parts else "")

    return await page.show(
        "jobs.html",
        responses["principal"],
        jobs=responses["jobs"],
        filters=filters,
        link=link,
        tabs=TABS,
        describe_schedule=describe_schedule,
    )


async def change(page: Page) -> Response:
    """Pause, resume or run the selected jobs."""
    fields = await page.form()
    jobs = [str(job) for job in fields.getlist("job")]
    action = str(fields.get("action", ""))
    back = "jobs" + (f"?{urlencode(page.query)}" if page.query else "")
    if not jobs or action not in _PAST_TENSE:
        return page.redirect(back)
    response = await page.api.send(
        "POST", "/jobs/batch", {"action": action, "jobs": jobs}, key=str(fields.get("key", ""))
    )
    if not response["done"]:
        raise RefusedError(409, {"title": "No job was changed", **response["refused"][0]})
    return page.redirect(back, _PAST_TENSE[action], response["done"])


_PAST_TENSE = {"pause": "paused", "resume": "resumed", "run": "started"}


async def show(page: Page) -> Response:
    """Render the page of a job."""
    job_id = segment(page.request.path_params["job_id"])
    responses = await page.api.gather(principal=GetRequest("/whoami"), job=GetRequest(f"/jobs/{job_id}"))
    raise_refused(*responses.values())
    job, now = responses["job"], page.clock.now
    days = [
        ("name", job["name"]),
        ("by", "status,day"),
        ("zone", page.clock.name),
        ("countLimit", COUNTED_RUNS),
    ]
    requested_time = page.request.query_params.get("at", "")
    more = await page.api.gather(
        why=GetRequest(f"/jobs/{job_id}/why", [("at", requested_time)] if requested_time else []),
        backfills=GetRequest("/backfills", [("job", job_id), ("limit", BACKFILLS)]),
        runs=GetRequest(f"/jobs/{job_id}/runs", [("limit", 10)]),
        days=GetRequest("/runs/summary", [*days, ("from", (now - timedelta(days=DAYS)).isoformat())]),
        gaps=GetRequest(f"/jobs/{job_id}/occurrences", _past(page)),
        coming=GetRequest(f"/jobs/{job_id}/occurrences", _future(page)),
        **_service_level(job),
    )
    details = {
        name: None if isinstance(response, RefusedError) else response for name, response in more.items()
    }
    refused = more["why"].problem if isinstance(more["why"], RefusedError) else None
    return await page.show(
        "job.html", responses["principal"], job=job, schedule_text=await in_thread(describe_schedule, job),
        why=details["why"], requested_time=requested_time, why_problem=refused,
        runs=(details["runs"] or {"items": []})["items"], gaps=_missed_gaps(details["gaps"]),
        backfills=(details["backfills"] or {"items": []})["items"],
        coming=_with_outcome(details["coming"], "predicted", "pending", "gap"),
        changes=await _audit_entries(page, job), heat=_heat(page, details["days"]), summary=details["days"],
        text=await in_thread(as_yaml, job), levels=details.get("levels"), breaches=details.get("breaches"),
    )  # fmt: skip


def _service_level(job: dict[str, Any]) -> dict[str, GetRequest]:
    """Return the requests for the job's service level; none if it has none."""
    if not job.get("serviceLevel"):
        return {}
    parameters = [("job", job["jobId"])]
    return {
        "levels": GetRequest("/service-levels", parameters),
        "breaches": GetRequest("/breaches", [*parameters, ("limit", BREACHES)]),
    }


async def _audit_entries(page: Page, job: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the latest changes of a job from the audit log, or an empty list if the user is not an admin.

    The audit log identifies the job by the paths of the requests, which contain its ID or its name.
    """
    names = [
        f"/jobs/{name}{action}" for name in (job["jobId"], f"name:{job['name']}") for action in _AUDITED_PATHS
    ]
    responses = await page.api.gather(
        **{name: GetRequest("/audit-events", [("target", name), ("limit", CHANGES)]) for name in names}
    )
    changes = [
        change
        for response in responses.values()
        if isinstance(response, dict)
        for change in response["items"]
    ]
    return sorted(changes, key=lambda change: str(change["at"]), reverse=True)[:CHANGES]


def _past(page: Page) -> list[tuple[str, Any]]:
    return [
        ("from", (page.clock.now - timedelta(days=7)).isoformat()),
        ("to", page.clock.now.isoformat()),
        ("limit", 1000),
    ]


def _future(page: Page) -> list[tuple[str, Any]]:
    end = page.clock.now + timedelta(days=400)
    return [("from", page.clock.now.isoformat()), ("to", end.isoformat()), ("limit", UPCOMING_TIMES)]


def _with_outcome(response: Any, *outcomes: str) -> list[dict[str, Any]]:
    items = response["items"] if response else []
    return [item for item in items if item["outcome"] in outcomes]


def _missed_gaps(response: Any) -> list[dict[str, Any]]:
    return [gap for gap in _with_outcome(response, "gap") if gap["reason"] not in PLANNED_GAPS]


def _heat(page: Page, summary: Any) -> list[dict[str, Any]]:
    """Return the number of runs and failures for each of the last days, starting on a Monday."""
    counts: dict[str, dict[str, int]] = {}
    for group in summary["items"] if summary else []:
        day = counts.setdefault(group["day"], {"count": 0, "failed": 0})
        day["count"] += group["count"]
        day["failed"] += group["count"] if group["status"] == RunStatus.FAILED else 0
    today = page.clock.now.astimezone(page.clock.zone).date()
    first = today - timedelta(days=DAYS - 1)
    first -= timedelta(days=first.weekday())
    return [_day(first + timedelta(days=n), n, counts) for n in range((today - first).days + 1)]


def _day(day: date, number: int, counts: dict[str, dict[str, int]]) -> dict[str, Any]:
    totals = counts.get(day.isoformat(), {"count": 0, "failed": 0})
    share = totals["failed"] / totals["count"] if totals["count"] else 0.0
    level = "none" if not totals["count"] else "good" if not share else "some" if share < 0.5 else "bad"
    return {"day": day, "week": number // 7, "weekday": number % 7, "level": level, **totals}


async def act(page: Page) -> Response:
    """Run, pause or resume a job."""
    fields = await page.form()
    job_id = segment(page.request.path_params["job_id"])
    key = str(fields.get("key", ""))
    if fields.get("action") == "run":
        run = await page.api.send("POST", f"/jobs/{job_id}/runs", key=key)
        return page.redirect(f"runs/{run['runId']}", "started")
    action = "resume" if fields.get("action") == "resume" else "pause"
    body = {"reason": str(fields.get("reason", "")) or None}
    await page.api.send("POST", f"/jobs/{job_id}/{action}", body, key=key)
    return page.redirect(f"jobs/{job_id}", f"{action}d")


async def backfill(page: Page) -> Response:
    """Start a backfill of a job, or pause, resume or cancel one."""
    fields = await page.form()
    job_id = segment(page.request.path_params["job_id"])
    key, action = str(fields.get("key", "")), str(fields.get("action", ""))
    if action in ("pause", "resume", "cancel"):
        path = f"/backfills/{segment(str(fields.get('backfill', '')))}/{action}"
        await page.api.send("POST", path, {}, key=key)
    else:
        body = {name: str(fields[name]) for name in ("from", "to", "again") if fields.get(name)}
        await page.api.send("POST", f"/jobs/{job_id}/backfills", body, key=key)
    return page.redirect(f"jobs/{job_id}", "done")


async def edit(page: Page) -> Response:
    """Render the editor of a job's definition. The action `preview` validates changes, `save` applies them."""
    job_id = segment(page.request.path_params["job_id"])
    responses = await page.api.gather(principal=GetRequest("/whoami"), job=GetRequest(f"/jobs/{job_id}"))
    raise_refused(*responses.values())
    job, fields = responses["job"], await page.form()
    text = str(fields.get("text", "")).replace("\r\n", "\n") or await in_thread(as_yaml, job)
    result: Any = None
    problem: Any = None
    if page.request.method == "POST":
        try:
            changes = await in_thread(lambda: changes_in(brief(job), text))
            save = fields.get("action") == "save"
            version = str(fields.get("version", job["version"]))
            result = await page.api.send(
                "PATCH", f"/jobs/{job_id}", changes, dry_run=not save, version=version
            )
            if save:
                return page.redirect(f"jobs/{job_id}", "saved")
        except RefusedError as error:
            problem = error.problem
    times: list[str] = []
    if result and result["schedule"]:
        preview = {"schedule": result["schedule"], "count": 5}
        times = (await page.api.send("POST", "/schedules/preview", preview))["times"]
    return await page.show(
        "edit.html", responses["principal"], 422 if problem else 200, job=job, text=text, result=result,
        problem=problem, schedule_text=await in_thread(describe_schedule, result) if result else "", times=times,
    )  # fmt: skip


ROUTES: Routes = (
    ("GET", "/ui/jobs", index),
    ("POST", "/ui/jobs", change),
    ("GET", "/ui/jobs/{job_id}", show),
    ("POST", "/ui/jobs/{job_id}", act),
    ("POST", "/ui/jobs/{job_id}/backfills", backfill),
    ("GET", "/ui/jobs/{job_id}/edit", edit),
    ("POST", "/ui/jobs/{job_id}/edit", edit),
)
