"""History of a workflow: its events, their download, and the whole arguments and result of one step."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

from starlette.responses import Response, StreamingResponse

from tocsin_api.console import workflow_values
from tocsin_api.console.api_client import ApiClient, GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes

EVENTS = 100  # of a page, and of a part of the download


async def _describe(page: Page) -> tuple[Any, Any]:
    """Return the principal and the description of the workflow. Raises RefusedError."""
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        workflow=GetRequest(f"/workflows/{segment(page.request.path_params['run_id'])}/description"),
    )
    raise_refused(*responses.values())
    return responses["principal"], responses["workflow"]


async def _events(api: ApiClient, workflow: Any, after: int, limit: int) -> list[dict[str, Any]]:
    body = await api.get(f"/workflows/{workflow['runId']}/history", [("after", after), ("limit", limit)])
    return list(body["items"])


async def _event(page: Page, workflow: Any, number: int) -> dict[str, Any] | None:
    events = await _events(page.api.with_large_values(), workflow, number - 1, 1) if number else []
    return events[0] if events and events[0]["number"] == number else None


def _number(page: Page, name: str, default: int = 0) -> int:
    query = dict(page.query)
    return page.number(query, name) if name in query else default


async def history(page: Page) -> Response:
    """Render a page of events: the newest first, or with `after` the oldest first."""
    principal, workflow = await _describe(page)
    if is_ascending := "after" in dict(page.query):
        events = await _events(page.api, workflow, _number(page, "after"), EVENTS)
        has_more = bool(events) and events[-1]["number"] < workflow["events"]
    else:
        before = _number(page, "before", workflow["events"] + 1)
        after = max(before - 1 - EVENTS, 0)
        ascending = await _events(page.api, workflow, after, EVENTS)
        events = [event for event in reversed(ascending) if event["number"] < before]
        has_more = bool(events) and 1 < events[-1]["number"] <= after + 1  # earlier chapters may be removed
    return await page.show(
        "workflow_history.html",
        principal,
        workflow=workflow,
        events=events,
        is_ascending=is_ascending,
        has_more=has_more,
        values=workflow_values,
    )


async def download(page: Page) -> Response:
    """Return all events as JSON lines, which `tocsin workflow replay` accepts."""
    _, workflow = await _describe(page)

    async def lines() -> AsyncIterator[str]:
        after = 0
        while events := await _events(page.api.with_large_values(), workflow, after, EVENTS):
            yield "".join(f"{json.dumps(event, ensure_ascii=False)}\n" for event in events)
            after = events[-1]["number"]

    headers = {"content-disposition": f'attachment; filename="{workflow["runId"]}.jsonl"'}
    return StreamingResponse(lines(), media_type="application/jsonl", headers=headers)


async def step(page: Page) -> Response:
    """Render the whole data of the event `event`, and the outcome in the event `end`."""
    principal, workflow = await _describe(page)
    event, end = [await _event(page, workflow, _number(page, name)) for name in ("event", "end")]
    if event is None:
        raise RefusedError(404, {"title": "Not found", "detail": "The history has no such event.", "fix": ""})
    return await page.show(
        "workflow_step.html",
        principal,
        workflow=workflow,
        event=event,
        end=end,
        values=workflow_values,
    )


ROUTES: Routes = (
    ("GET", "/ui/runs/{run_id}/history", history),
    ("GET", "/ui/runs/{run_id}/history.jsonl", download),
    ("GET", "/ui/runs/{run_id}/step", step),
)
