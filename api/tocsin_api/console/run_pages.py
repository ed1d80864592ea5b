"""Page of a run, and its actions."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

import yaml
from starlette.datastructures import FormData
from starlette.responses import PlainTextResponse, Response

from tocsin.model.status import FINAL, RunStatus
from tocsin.model.tasks.task_kinds import describe_target
from tocsin_api.console import batch_actions, formats, job_documents, workflow_pages
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes, in_thread

LOG_LINES = 20_000  # maximum shown; tocsin stores 256 KiB of output by default


async def show(page: Page) -> Response:
    """Render the page of a run."""
    path = f"/runs/{segment(page.request.path_params['run_id'])}"
    responses = await page.api.gather(principal=GetRequest("/whoami"), run=GetRequest(path))
    run = responses["run"]
    raise_refused(responses["principal"], run)
    if run["kind"] == "workflow":
        return await workflow_pages.show(page, run)
    requests = {"why": GetRequest(f"{path}/why"), "lines": GetRequest(f"{path}/logs")}
    if "step" not in run:  # the other runs of an activity's job are different activities
        earlier = [("status", "succeeded"), ("to", run["nominalTime"]), ("limit", 1)]
        requests["successes"] = GetRequest(f"/jobs/{run['jobId']}/runs", earlier)
        requests["job"] = GetRequest(f"/jobs/{run['jobId']}")
    more = {
        name: body for name, body in (await page.api.gather(**requests)).items() if isinstance(body, dict)
    }
    successes = more.get("successes", {}).get("items")
    task = run["task"] or more.get("job", {}).get("task")
    return await page.show(
        "run.html",
        responses["principal"],
        run=run,
        why=more.get("why"),
        has_job="job" in more,
        lines=await _lines(page, path, more.get("lines")),
        last_success=successes[0] if successes else None,
        final=run["status"] in FINAL,
        failed=run["status"] == RunStatus.FAILED,
        bars=_bars(page, run),
        cancellable=run["status"] not in FINAL and not run["cancelRequested"],
        target=task and describe_target(task),
    )


async def download_log(page: Page) -> Response:
    """Return the log of a run as a text file."""
    run = await page.api.get(f"/runs/{segment(page.request.path_params['run_id'])}")
    path = f"/runs/{run['runId']}"
    lines = await _lines(page, path, await page.api.get(f"{path}/logs"), sys.maxsize)
    text = "".join(
        f"{line['time'] or '-'} {line['attempt']} {line['stream']} {line['text']}\n" for line in lines
    )
    return PlainTextResponse(
        text, headers={"content-disposition": f'attachment; filename="{run["runId"]}.log"'}
    )


async def _lines(page: Page, path: str, first: Any, limit: int = LOG_LINES) -> list[dict[str, Any]]:
    """Return the log up to `limit` lines, so that the browser's search covers all lines."""
    lines: list[dict[str, Any]] = []
    chunk = first
    while isinstance(chunk, dict) and chunk["items"] and len(lines) < limit:
        lines += chunk["items"]
        chunk = await page.api.get(f"{path}/logs", [("after", lines[-1]["id"])])
    return lines


def _bars(page: Page, run: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the attempts with their position and width on a shared timeline, in thousandths of its length."""
    started = [attempt for attempt in run["attempts"] if attempt["startedAt"]]
    if not started:
        return []
    first = formats.parse(started[0]["startedAt"])
    ends = [
        formats.parse(attempt["finishedAt"]) if attempt["finishedAt"] else page.clock.now
        for attempt in started
    ]
    duration = max((max(ends) - first).total_seconds(), 0.001)
    bars = []
    for attempt, end in zip(started, ends, strict=True):
        start = formats.parse(attempt["startedAt"])
        seconds = max((end - start).total_seconds(), 0.0)
        offset = round(1000 * (start - first).total_seconds() / duration)
        width = max(round(1000 * seconds / duration), 6)
        bars.append(
            {
                **attempt,
                "seconds": seconds,
                "x": min(offset, 1000 - 6),
                "width": min(width, 1000 - min(offset, 994)),
            }
        )
    return bars


async def edit(page: Page) -> Response:
    """Render the form to retry a run with another task."""
    return await _editor(page, None, None)


async def _editor(
    page: Page, text: str | None, problem: dict[str, Any] | None, *, keeps_time: bool = True
) -> Response:
    """Render the editor of the run's task. `text`: rejected input."""
    responses = await page.api.gather(principal=GetRequest("/whoami"))
    run, task = await _task(page)
    editor_text = (
        text
        if text is not None
        else await in_thread(lambda: yaml.safe_dump(task, sort_keys=False, allow_unicode=True))
    )
    return await page.show(
        "retry.html",
        responses["principal"],
        422 if problem else 200,
        run=run,
        text=editor_text,
        keeps_time=keeps_time,
        problem=problem,
    )


async def _task(page: Page) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a run and its task, without default values. Raises RefusedError."""
    run = await page.api.get(f"/runs/{segment(page.request.path_params['run_id'])}")
    job = await page.api.get(f"/jobs/{run['jobId']}")
    document = await in_thread(
        job_documents.brief, job if run["task"] is None else {**job, "task": run["task"]}
    )
    return run, document["task"]


async def _retry_with_changes(page: Page, fields: FormData) -> Response:
    """Repeat the run with the submitted task, and dismiss its failure."""
    text = str(fields["text"]).replace("\r\n", "\n")
    run_id = page.request.path_params["run_id"]
    try:
        _, task = await _task(page)
        body = {
            "task": await in_thread(job_documents.changes_in, task, text),
            "keepTime": "keepTime" in fields,
        }
        new_run = await page.api.send(
            "POST", f"/runs/{segment(run_id)}/retry", body, key=str(fields.get("key", ""))
        )
    except RefusedError as error:
        if error.status != 422:
            raise
        return await _editor(page, text, error.problem, keeps_time="keepTime" in fields)
    with suppress(RefusedError):  # it was no unresolved failure
        await page.api.send("POST", "/dead-letters/discard", {"runIds": [run_id]})
    return page.redirect(f"runs/{new_run['runId']}", "retried")


async def retry(page: Page) -> Response:
    """Give an unresolved failure new attempts. After a confirmation, repeat any other run as a new one."""
    fields = await page.form()
    if "text" in fields:
        return await _retry_with_changes(page, fields)
    run = await page.api.get(f"/runs/{segment(page.request.path_params['run_id'])}")
    run_id = run["runId"]
    if confirmation := await batch_actions.confirmation(page, fields, [run_id], f"runs/{run_id}"):
        return confirmation
    if "confirmed" in fields:
        body = {"keepTime": "keepTime" in fields}
        new_run = await page.api.send("POST", f"/runs/{run_id}/retry", body, key=str(fields.get("key", "")))
        return page.redirect(f"runs/{new_run['runId']}", "started")
    if not run["unresolved"]:  # a colleague was quicker, or the button was pressed twice
        return page.redirect(f"runs/{run_id}", "handled")
    await page.api.send("POST", "/dead-letters/redrive", {"runIds": [run_id]})
    return page.redirect(f"runs/{run_id}", "retried")


async def dismiss(page: Page) -> Response:
    """Remove a run from the unresolved failures."""
    run_id = page.request.path_params["run_id"]
    return page.redirect(
        f"runs/{segment(run_id)}", "dismissed", await batch_actions.dismiss(page.api, [run_id])
    )


async def cancel(page: Page) -> Response:
    """Cancel a run."""
    run_id = page.request.path_params["run_id"]
    await page.api.send("POST", f"/runs/{segment(run_id)}/cancel", {"reason": "cancelled in the console"})
    return page.redirect(f"runs/{run_id}", "cancelled")


async def start_now(page: Page) -> Response:
    """End the wait of a run for its backoff or its upstream jobs."""
    path = f"runs/{segment(page.request.path_params['run_id'])}"
    await page.api.send("POST", f"/{path}/start-now", key=str((await page.form()).get("key", "")))
    return page.redirect(path, "started")


ROUTES: Routes = (
    ("GET", "/ui/runs/{run_id}", show),
    ("GET", "/ui/runs/{run_id}/retry", edit),
    ("POST", "/ui/runs/{run_id}/retry", retry),
    ("GET", "/ui/runs/{run_id}/log", download_log),
    ("POST", "/ui/runs/{run_id}/dismiss", dismiss),
    ("POST", "/ui/runs/{run_id}/cancel", cancel),
    ("POST", "/ui/runs/{run_id}/start-now", start_now),
)
