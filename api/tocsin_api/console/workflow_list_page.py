"""List of workflows, and the form that starts one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin.ids import parse_run_id
from tocsin.model.status import LIVE
from tocsin_api.console import workflow_values
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes, in_thread

ROWS = 50
TABS: dict[str, tuple[str, tuple[str, str]]] = {  # label and API filter of each tab
    "": ("All", ("status", "")),
    "running": ("Running", ("status", ",".join(sorted(LIVE)))),
    "stuck": ("Stuck", ("stuck", "true")),
    "failed": ("Failed", ("status", "failed")),
    "succeeded": ("Succeeded", ("status", "succeeded")),
    "cancelled": ("Cancelled", ("status", "cancelled")),
}
_TRACE = ("traceparent", "tracestate")  # a copy of a workflow is not part of its trace
_FILTERS = {"q": "search", "function": "workflow", "label": "label"}  # names in the page's URL and in the API


async def index(page: Page) -> Response:
    """Render the list of workflows."""
    filters = {name: value.strip() for name, value in page.query if name in (*_FILTERS, "tab", "parent")}
    search = filters.get("q", "")
    if "/" in search or parse_run_id(search):  # the API's search has only the IDs of top-level workflows
        exact = (await page.api.gather(run=GetRequest(f"/workflows/{segment(search)}")))["run"]
        if isinstance(exact, dict):
            return page.redirect(f"runs/{exact['runId']}")
    shared = [(parameter, filters.get(name)) for name, parameter in _FILTERS.items()]
    _, tab = TABS.get(filters.get("tab", ""), TABS[""])
    cursor, parent = page.request.query_params.get("cursor"), filters.get("parent")
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        workflows=GetRequest(
            "/workflows", [*shared, tab, ("parent", parent), ("cursor", cursor), ("limit", ROWS)]
        ),
        **({} if parent else {"counts": GetRequest("/workflow-counts", shared)}),
    )
    raise_refused(responses["principal"], *responses.values())

    def link(**changed: str) -> str:
        """Return the URL of this list with changed filters."""
        parts = {name: value for name, value in (filters | changed).items() if value}
        return "workflows" + (f"?{urlencode(parts)}" if parts else "")

    return await page.show(
        "workflows.html", responses["principal"], workflows=responses["workflows"],
        counts=responses.get("counts", {}), filters=filters, link=link, tabs=TABS, paged=cursor is not None,
    )  # fmt: skip


async def find(page: Page) -> Response:
    """Redirect from the ID of a workflow to the page of its run."""
    run = await page.api.get(f"/workflows/{segment(page.request.path_params['workflow_id'])}")
    return page.redirect(f"runs/{run['runId']}")


async def new(page: Page) -> Response:
    """Render the form that starts a workflow; with `like`, filled with the call of that one."""
    form = {}
    if like := page.request.query_params.get("like"):
        workflow = await page.api.get(f"/workflows/{segment(like)}/description")
        context = {name: text for name, text in workflow["context"].items() if name not in _TRACE}
        form = {
            "workflow": workflow["workflow"],
            "args": json.dumps(workflow["args"], ensure_ascii=False)[1:-1],
            "kwargs": json.dumps(workflow["kwargs"], ensure_ascii=False) if workflow["kwargs"] else "",
            "pool": workflow["pool"] if workflow["pool"] != "default" else "",
            "context": json.dumps(context, ensure_ascii=False) if context else "",
        }
    return await _form(page, form, None)


async def _form(page: Page, form: Mapping[str, str], problem: dict[str, Any] | None) -> Response:
    responses = await page.api.gather(principal=GetRequest("/whoami"), recent=GetRequest("/workflows"))
    recent = responses["recent"]["items"] if isinstance(responses["recent"], dict) else []
    return await page.show(
        "workflow_start.html", responses["principal"], 422 if problem else 200, form=form, problem=problem,
        functions=sorted({item["workflow"] for item in recent}),
    )  # fmt: skip


async def start(page: Page) -> Response:
    """Start a workflow, or show the form again with its problem."""
    form = {name: str(value).strip() for name, value in (await page.form()).items()}
    try:
        body = {
            "workflow": form.get("workflow", ""),
            "args": await in_thread(workflow_values.parse_arguments, form.get("args", "")),
            "kwargs": await in_thread(workflow_values.parse_named_arguments, form.get("kwargs", "")),
            **{name: form[name] for name in ("id", "pool", "delay") if form.get(name)},
            "context": await in_thread(
                workflow_values.parse_named_arguments, form.get("context", ""), "context"
            ),
        }
        if form.get("max") or form.get("limit_key"):
            most = page.number(form, "max") if form.get("max") else 1
            body["concurrency"] = {"key": form.get("limit_key") or None, "max": most}
        run = await page.api.send("POST", "/workflows", body, key=form.get("key", ""))
    except RefusedError as error:
        if error.status not in (409, 422):
            raise
        fix = {"fix": "Choose another ID."} if error.code == "workflow_id_taken" else {}
        return await _form(page, form, error.problem | fix)
    return page.redirect(f"runs/{run['runId']}", "workflow-started")


ROUTES: Routes = (
    ("GET", "/ui/workflows", index),
    ("GET", "/ui/workflows/{workflow_id:path}", find),
    ("GET", "/ui/start-workflow", new),
    ("POST", "/ui/start-workflow", start),
)
