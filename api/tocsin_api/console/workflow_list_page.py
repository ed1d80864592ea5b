"""List of workflows, actions on all that match its filters, and the form that starts one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin.ids import parse_run_id
from tocsin.model.cause import cause_title
from tocsin.model.status import LIVE, selection_for
from tocsin_api.console import workflow_values
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes, in_thread
from tocsin_api.routes.batches import MAX_BATCH_ITEMS

ROWS = 50
TABS: dict[str, tuple[str, tuple[str, str]]] = {  # label and API filter of each tab
    "": ("All", ("status", "")),
    "running": ("Running", ("status", ",".join(sorted(LIVE)))),
    "stuck": ("Stuck", ("stuck", "true")),
    "paused": ("Paused", ("paused", "true")),
    "failed": ("Failed", ("status", "failed")),
    "succeeded": ("Succeeded", ("status", "succeeded")),
    "cancelled": ("Cancelled", ("status", "cancelled")),
}
_TRACE = ("traceparent", "tracestate")  # a copy of a workflow is not part of its trace
MAX_CHANGED_WORKFLOWS = 2000  # by one action
ACTIONS = {  # label and effect
    "retry-now": ("Retry", "The next attempt starts immediately. Finished activities are not repeated."),
    "pause": ("Pause", "No further activity or child begins until you resume them."),
    "resume": ("Resume", "The workflows continue."),
    "cancel": ("Cancel", "Their code is asked to stop, and may clean up first."),
    "terminate": (
        "Terminate",
        "They end immediately, without cleanup. Their pending activities are cancelled.",
    ),
}
# Names in the page's URL and in the API.
_FILTERS = {"q": "search", "function": "workflow", "label": "label", "release": "release"}
_URL_FILTERS = (*_FILTERS, "tab", "parent", "cause", "from", "to", "children")


class WorkflowList:
    """Filters in the URL of the list, and their counterparts in the API."""

    def __init__(self, page: Page, filters: Mapping[str, str] | None = None) -> None:
        self.page = page
        query = dict(page.query) if filters is None else filters
        self.filters = {name: value.strip() for name, value in query.items() if name in _URL_FILTERS}
        self.tab = tab if (tab := self.filters.get("tab", "")) in TABS else ""

    @property
    def needs_children(self) -> bool:
        """Whether the filters can select a child without its parent, so that hiding children would hide matches."""
        return self.tab in ("stuck", "paused") or not self.filters.keys().isdisjoint((*_FILTERS, "parent"))

    @property
    def of_all_tabs(self) -> list[tuple[str, Any]]:
        """Filters that the counts share with the list."""
        return [
            *((parameter, self.filters.get(name)) for name, parameter in _FILTERS.items()),
            *((name, self._instant(name)) for name in ("from", "to")),
            ("children", self.needs_children or "children" in self.filters),
        ]

    @property
    def of_tab(self) -> list[tuple[str, Any]]:
        """Filters of the listed workflows."""
        own = [(name, self.filters.get(name)) for name in ("parent", "cause")]
        return [*self.of_all_tabs, TABS[self.tab][1], *own]

    def _instant(self, name: str) -> str | None:
        """Return a time of the form, which is in the user's zone; the API explains an invalid one."""
        text = self.filters.get(name)
        try:
            time = datetime.fromisoformat(text or "")
        except ValueError:
            return text
        return time.replace(tzinfo=time.tzinfo or self.page.clock.zone).isoformat()

    def local_time(self, name: str) -> str:
        """Return `from` or `to` as the value of a field."""
        try:
            time = datetime.fromisoformat(self._instant(name) or "").astimezone(self.page.clock.zone)
        except ValueError, OverflowError:
            return ""
        return time.replace(tzinfo=None).isoformat(timespec="minutes")

    def link(self, path: str = "workflows", **changed: str) -> str:
        """Return the URL of a page with these filters, some of them changed."""
        query = {name: value for name, value in (self.filters | changed).items() if value}
        return path + (f"?{urlencode(query)}" if query else "")


async def index(page: Page) -> Response:
    """Render the list of workflows."""
    view = WorkflowList(page)
    search = view.filters.get("q", "")
    if "/" in search or parse_run_id(search):  # the API's search has only the IDs of top-level workflows
        exact = (await page.api.gather(run=GetRequest(f"/workflows/{segment(search)}")))["run"]
        if isinstance(exact, dict):
            return page.redirect(f"runs/{exact['runId']}")
    cursor = page.request.query_params.get("cursor")
    requests = {"workflows": GetRequest("/workflows", [*view.of_tab, ("cursor", cursor), ("limit", ROWS)])}
    if "parent" not in view.filters:
        requests["counts"] = GetRequest("/workflow-counts", view.of_all_tabs)
        if view.tab == "stuck":
            requests["causes"] = GetRequest("/workflow-causes", view.of_all_tabs)
    responses = await page.api.gather(principal=GetRequest("/whoami"), **requests)
    raise_refused(responses["principal"], *responses.values())
    return await page.show(
        "workflows.html",
        responses["principal"],
        workflows=responses["workflows"],
        view=view,
        tabs=TABS,
        counts=responses.get("counts", {}),
        causes=responses.get("causes"),
        paged=cursor is not None,
        actions=ACTIONS,
        cause_title=cause_title,
    )


def _action(fields: Mapping[str, Any]) -> str:
    if (action := str(fields.get("action", ""))) not in ACTIONS:
        raise RefusedError(422, {"title": "Unknown action", "detail": "", "fix": "choose one on the list"})
    return action


async def confirm_change(page: Page) -> Response:
    """Render the live workflows that match the filters, with a form that changes exactly these."""
    view = WorkflowList(page)
    action = _action(page.request.query_params)
    filters = (dict(view.of_tab) | selection_for(action)).items()
    matches: list[dict[str, Any]] = []
    cursor = None
    for _ in range(MAX_CHANGED_WORKFLOWS // MAX_BATCH_ITEMS):
        body = await page.api.get("/workflows", [*filters, ("limit", MAX_BATCH_ITEMS), ("cursor", cursor)])
        matches = matches + body["items"]
        cursor = body["nextCursor"]
        if cursor is None:
            break
    return await page.show(
        "confirm_workflows.html",
        await page.api.get("/whoami"),
        view=view,
        action=action,
        actions=ACTIONS,
        workflows=matches,
        has_more=cursor is not None,
        max_rows=ROWS,
    )


async def change(page: Page) -> Response:
    """Apply an action to the confirmed workflows, and show those that it could not change."""
    fields = await page.form()
    view = WorkflowList(page)
    # Oldest first: a parent would otherwise continue with the end of its child.
    action = _action(fields)
    runs = str(fields.get("runs", "")).split()[:MAX_CHANGED_WORKFLOWS][::-1]
    count = 0
    refused = list[Any]()
    for start in range(0, len(runs), MAX_BATCH_ITEMS):
        batch = runs[start : start + MAX_BATCH_ITEMS]
        body = {"action": action, "workflows": batch, "reason": fields.get("reason") or None}
        result = await page.api.send("POST", "/workflow-actions", body, key=str(fields.get("key", "")))
        count = count + result["done"]
        refused = refused + result["refused"]
    if not refused:
        return page.redirect(view.link(), f"workflows-{action}", count)
    return await page.show(
        "unchanged_workflows.html",
        await page.api.get("/whoami"),
        view=view,
        count=count,
        refused=refused,
        max_rows=ROWS,
    )


async def find(page: Page) -> Response:
    """Redirect from the ID of a workflow to the page of its run."""
    run = await page.api.get(f"/workflows/{segment(page.request.path_params['workflow_id'])}")
    return page.redirect(f"runs/{run['runId']}")


async def new(page: Page) -> Response:
    """Render the form that starts a workflow; with `like`, filled with the call of that one."""
    form = {}
    if like := page.request.query_params.get("like"):
        workflow = await page.api.with_large_values().get(f"/workflows/{segment(like)}/description")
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
        "workflow_start.html",
        responses["principal"],
        422 if problem else 200,
        form=form,
        problem=problem,
        functions=sorted({item["workflow"] for item in recent}),
    )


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
    ("GET", "/ui/change-workflows", confirm_change),
    ("POST", "/ui/change-workflows", change),
    ("GET", "/ui/start-workflow", new),
    ("POST", "/ui/start-workflow", start),
)
