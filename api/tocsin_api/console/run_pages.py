"""Run pages: the list with its filters, a single run, and their actions."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

import yaml
from starlette.datastructures import FormData
from starlette.responses import Response

from tocsin.model.status import FINAL, Reason, RunStatus
from tocsin_api.console import batch_actions, formats, job_documents, workflow_pages
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes, in_thread

ROWS = 50
LOG_LINES = 20_000  # maximum shown; tocsin stores 256 KiB of output by default
TABS = {  # label and statuses of each tab
    "": ("All", ""),
    "failed": ("Failed", "failed"),
    "running": ("Running", "running"),
    "waiting": ("Waiting", "queued,waiting,scheduled"),
    "succeeded": ("Succeeded", "succeeded"),
    "ended": ("Skipped or cancelled", "skipped,cancelled"),
}
SPANS = {
    "1h": ("Last hour", timedelta(hours=1)),
    "": ("Last day", timedelta(days=1)),
    "7d": ("Last 7 days", timedelta(days=7)),
    "30d": ("Last 30 days", timedelta(days=30)),
}
_URL_FILTERS = ("q", "name", "owner", "kind", "reason", "from", "to", "tab", "since", "count")


def _filters(page: Page) -> tuple[dict[str, str], list[tuple[str, Any]]]:
    """Return the filters from the page URL, and the corresponding query parameters of the API."""
    filters = {name: value for name, value in page.query if name in _URL_FILTERS}
    _, statuses = TABS.get(filters.get("tab", ""), TABS[""])
    _, span = SPANS.get(filters.get("since", ""), SPANS[""])
    # A cursor is valid only with the filters of the first page, so links to later pages contain their start.
    later = page.request.query_params.get("start") if "cursor" in page.request.query_params else None
    start = filters.get("from") or later or (page.clock.now - span).isoformat()
    name = filters.get("name") or (f"*{filters['q'].strip('*')}*" if "q" in filters else None)
    api_filters = [(part, filters.get(part)) for part in ("owner", "kind", "reason", "to")]
    return filters, [("status", statuses), ("name", name), ("from", start), *api_filters]


async def index(page: Page) -> Response:
    """Render the list of runs."""
    filters, api_filters = _filters(page)
    cursor = page.request.query_params.get("cursor")
    requests = {
        "principal": GetRequest("/whoami"),
        "runs": GetRequest("/runs", [*api_filters, ("cursor", cursor), ("limit", ROWS), ("partial", "true")]),
    }
    if filters.get("tab") == "failed":
        other_filters = [(name, value) for name, value in api_filters if name != "reason"]
        requests["reasons"] = page.summary(*other_filters, ("by", "reason"))
    responses = await page.api.gather(**requests)
    runs, reasons = responses["runs"], responses.get("reasons")
    raise_refused(runs, reasons)

    def link(**changed: str) -> str:
        """Return the URL of this list with changed filters."""
        parts = {name: value for name, value in {**filters, **changed}.items() if value}
        return "runs" + (f"?{urlencode(parts)}" if parts else "")

    return await page.show(
        "runs.html", responses["principal"], runs=runs, reasons=reasons, filters=filters, link=link, tabs=TABS,
        spans=SPANS, paged=cursor is not None, total=_total(filters, reasons), start=dict(api_filters)["from"],
    )  # fmt: skip


def _total(filters: dict[str, str], reasons: dict[str, Any] | None) -> int | None:
    """Return the number of failed runs that match the filters, or None if not all runs were counted."""
    if reasons is None or not reasons["complete"]:
        return None
    reason = filters.get("reason")
    return sum(group["count"] for group in reasons["items"] if reason in (None, group["reason"]))


async def change(page: Page) -> Response:
    """Retry or cancel the selected runs, or all runs that match the filters in the URL."""
    fields = await page.form()
    runs = [str(run) for run in fields.getlist("run")]
    if fields.get("all"):
        _, api_filters = _filters(page)
        runs = [
            run["runId"]
            for run in await batch_actions.matching(page.api, api_filters, int(str(fields["all"])))
        ]
    filters, _ = _filters(page)
    back = "runs" + (f"?{urlencode(filters)}" if filters else "")
    if not runs:
        return page.redirect(back)
    if fields.get("action") == "cancel":
        return page.redirect(back, "cancelled", await batch_actions.cancel(page.api, runs))
    if confirmation := await batch_actions.confirmation(page, fields, runs, back):
        return confirmation
    return page.redirect(
        back, "retried", await batch_actions.retry(page.api, runs, str(fields.get("key", "")))
    )


async def show(page: Page) -> Response:
    """Render the page of a run."""
    run_id = segment(page.request.path_params["run_id"])
    path = f"/runs/{run_id}"
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        run=GetRequest(path),
        why=GetRequest(f"{path}/why"),
        lines=GetRequest(f"{path}/logs"),
    )
    run = responses["run"]
    raise_refused(responses["principal"], run)
    if run["kind"] == "workflow":
        return await workflow_pages.show(page, run)
    earlier = [("status", "succeeded"), ("to", run["nominalTime"]), ("limit", 1)]
    more = await page.api.gather(successes=GetRequest(f"/jobs/{run['jobId']}/runs", earlier))
    successes = more["successes"]["items"] if isinstance(more["successes"], dict) else []
    return await page.show(
        "run.html", responses["principal"], run=run,
        why=responses["why"] if isinstance(responses["why"], dict) else None,
        lines=await _lines(page, path, responses["lines"]), last_success=successes[0] if successes else None,
        final=run["status"] in FINAL, failed=run["status"] == RunStatus.FAILED, bars=_bars(page, run),
        cancellable=run["status"] not in FINAL and not run["cancelRequested"], workflow=None,
        paused=run["reason"] == Reason.PAUSED,
    )  # fmt: skip


async def _lines(page: Page, path: str, first: Any) -> list[dict[str, Any]]:
    """Return the log up to LOG_LINES, so that the browser's search covers all lines."""
    lines: list[dict[str, Any]] = []
    chunk = first
    while isinstance(chunk, dict) and chunk["items"] and len(lines) < LOG_LINES:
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


async def _editor(page: Page, text: str | None, problem: dict[str, Any] | None) -> Response:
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
    text, run_id = str(fields["text"]).replace("\r\n", "\n"), page.request.path_params["run_id"]
    try:
        _, task = await _task(page)
        body = {"task": await in_thread(job_documents.changes_in, task, text)}
        new_run = await page.api.send(
            "POST", f"/runs/{segment(run_id)}/retry", body, key=str(fields.get("key", ""))
        )
    except RefusedError as error:
        if error.status != 422:
            raise
        return await _editor(page, text, error.problem)
    with suppress(RefusedError):  # it was no unresolved failure
        await page.api.send("POST", "/dead-letters/discard", {"runIds": [run_id]})
    return page.redirect(f"runs/{new_run['runId']}", "retried")


async def retry(page: Page) -> Response:
    """Retry a run: an unresolved failure gets new attempts, any other run is repeated as a new run."""
    fields = await page.form()
    if "text" in fields:
        return await _retry_with_changes(page, fields)
    run_id = page.request.path_params["run_id"]
    if confirmation := await batch_actions.confirmation(page, fields, [run_id], f"runs/{segment(run_id)}"):
        return confirmation
    try:
        await page.api.send("POST", "/dead-letters/redrive", {"runIds": [run_id]})
    except RefusedError as error:
        if error.code not in ("count_differs", "conflict"):
            raise
        new_run = await page.api.send(
            "POST", f"/runs/{segment(run_id)}/retry", key=str(fields.get("key", ""))
        )
        run_id = new_run["runId"]
    return page.redirect(f"runs/{run_id}", "retried")


async def cancel(page: Page) -> Response:
    """Cancel a run."""
    run_id = page.request.path_params["run_id"]
    await page.api.send("POST", f"/runs/{segment(run_id)}/cancel", {"reason": "cancelled in the console"})
    return page.redirect(f"runs/{run_id}", "cancelled")


ROUTES: Routes = (
    ("GET", "/ui/runs", index),
    ("POST", "/ui/runs", change),
    ("GET", "/ui/runs/{run_id}", show),
    ("GET", "/ui/runs/{run_id}/retry", edit),
    ("POST", "/ui/runs/{run_id}/retry", retry),
    ("POST", "/ui/runs/{run_id}/cancel", cancel),
)
