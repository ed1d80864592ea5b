"""Editors of YAML: a new job, the definition of a job, and the task of a single run.

The form of an existing job carries the definition and the version that its text started from. If the job has changed
since then, nothing is saved: the page shows that change, and applies the user's own changes to the new version.
"""

from __future__ import annotations

import json
from typing import Any

from starlette.datastructures import FormData
from starlette.responses import Response

from tocsin import yaml_strict
from tocsin.model.merge import merge_job
from tocsin.model.tasks.task import MODELS
from tocsin_api.console import job_documents
from tocsin_api.console.api_client import RefusedError
from tocsin_api.console.job_documents import brief, changed_lines, changes_in
from tocsin_api.console.job_pages import principal_and_job
from tocsin_api.console.page import Page, Routes, in_thread

PREVIEWED_TIMES = 5
_EXAMPLES = sorted((model.example, kind) for kind, model in MODELS.items() if model.example)
EXAMPLE_TASKS = {kind: example for example, kind in _EXAMPLES}


def _text(fields: FormData) -> str:
    return str(fields.get("text", "")).replace("\r\n", "\n")


def _problem(error: RefusedError) -> dict[str, Any]:
    """Return the problem to show next to the form; raise an error that needs a login instead."""
    if error.status == 401:
        raise error
    return error.problem


async def _preview(page: Page, job: dict[str, Any]) -> dict[str, Any]:
    """Return the schedule in words, the next times and the warnings of a job that is not saved yet."""
    times = []
    if job["schedule"]:
        body = {"schedule": job["schedule"], "count": PREVIEWED_TIMES}
        times = (await page.api.send("POST", "/schedules/preview", body))["times"]
    schedule = await in_thread(job_documents.describe_schedule, job)
    return {"schedule": schedule, "times": times, "warnings": job["warnings"], "paused": job["paused"]}


async def new(page: Page) -> Response:
    """Render the editor of a new job. The action `preview` validates it, `save` creates it."""
    principal = await page.api.get("/whoami")
    fields = await page.form()
    kind = page.request.query_params.get("kind", "")
    kind = kind if kind in EXAMPLE_TASKS else next(iter(EXAMPLE_TASKS))
    schedule = {"cron": "0 6 * * *", "timeZone": page.clock.name}
    text = yaml_strict.dump(
        {"name": "daily-report", "schedule": schedule, "task": {kind: EXAMPLE_TASKS[kind].fields}}
    )
    preview = None
    problem = None
    if page.request.method == "POST":
        text = _text(fields)
        saves = fields.get("action") == "save"
        try:
            document = await in_thread(job_documents.parse_mapping, text)
            key = str(fields.get("key", "")) if saves else ""
            job = await page.api.send("POST", "/jobs", document, key=key, dry_run=not saves)
            if saves:
                return page.redirect(f"jobs/{job['jobId']}", "created")
            preview = await _preview(page, job)
        except RefusedError as error:
            problem = _problem(error)
    return await page.show(
        "new_job.html",
        principal,
        422 if problem else 200,
        text=text,
        preview=preview,
        problem=problem,
        kind=kind,
        kinds=EXAMPLE_TASKS,
    )


def _base(fields: FormData) -> dict[str, Any]:
    """Return the definition that the text of a form started from. Raises RefusedError."""
    try:
        base = json.loads(str(fields.get("base", "")))
    except ValueError, RecursionError:
        base = None
    if not isinstance(base, dict) or not str(fields.get("version", "")).isdecimal():
        fix = "copy your changes, and open the editor again"
        raise RefusedError(422, {"title": "The form is outdated", "detail": "", "fix": fix})
    return base


async def edit(page: Page) -> Response:
    """Render the editor of a job's definition. The action `preview` validates changes, `save` applies them."""
    principal, job = await principal_and_job(page)
    fields = await page.form()
    current = await in_thread(brief, job)
    version = str(job["version"])
    path = f"/jobs/{job['jobId']}"
    form: dict[str, Any] = {
        "base": current,
        "version": version,
        "text": await in_thread(yaml_strict.dump, current),
    }
    preview = problem = own_lines = other_lines = None
    if page.request.method == "POST":
        try:
            form |= {"text": _text(fields), "version": fields.get("version", ""), "base": None}
            base = form["base"] = _base(fields)
            changes = await in_thread(changes_in, base, form["text"])
            if form["version"] != version:
                other_lines = await in_thread(changed_lines, base, current)
                merged = await in_thread(lambda: yaml_strict.dump(merge_job(current, changes)))
                form = {"base": current, "version": version, "text": merged}
            saves = fields.get("action") == "save" and not other_lines
            result = await page.api.send("PATCH", path, changes, dry_run=not saves, version=version)
            if saves:
                return page.redirect(f"jobs/{job['jobId']}", "saved")
            preview = await _preview(page, result)
            own_lines = await in_thread(lambda: changed_lines(current, brief(result)))
        except RefusedError as error:
            problem = _problem(error)
    return await page.show(
        "edit.html",
        principal,
        422 if problem else 409 if other_lines else 200,
        job=job,
        text=form["text"],
        base=json.dumps(form["base"]),
        base_version=form["version"],
        preview=preview,
        problem=problem,
        own_lines=own_lines,
        other_lines=other_lines,
    )


async def run_with_input(page: Page) -> Response:
    """Render the editor of the task, and start a single run with the submitted one."""
    principal, job = await principal_and_job(page)
    fields = await page.form()
    task = (await in_thread(brief, job))["task"]
    text = await in_thread(yaml_strict.dump, task)
    problem = None
    time = str(fields.get("time", "")).strip()
    if page.request.method == "POST":
        text = _text(fields)
        try:
            patch, again = await in_thread(changes_in, task, text), bool(time) and "again" in fields
            body = {"task": patch or None, "nominalTime": time or None, "again": again}
            run = await page.api.send(
                "POST", f"/jobs/{job['jobId']}/runs", body, key=str(fields.get("key", ""))
            )
            return page.redirect(f"runs/{run['runId']}", "started")
        except RefusedError as error:
            problem = _problem(error)
    return await page.show(
        "run_job.html",
        principal,
        422 if problem else 200,
        job=job,
        text=text,
        time=time,
        again="again" in fields,
        problem=problem,
    )


_EDITORS = {"/ui/new-job": new, "/ui/jobs/{job_id}/edit": edit, "/ui/jobs/{job_id}/run": run_with_input}
ROUTES: Routes = tuple(
    (method, path, handler) for path, handler in _EDITORS.items() for method in ("GET", "POST")
)
