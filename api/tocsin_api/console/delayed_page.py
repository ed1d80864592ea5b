"""Page of delayed Celery tasks: counts by name, the tasks of one status, and all waits of one task ID."""

from __future__ import annotations

from functools import partial
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin_api.console.api_client import GetRequest, raise_refused
from tocsin_api.console.page import Page, Routes

ROWS = 50
TABS = {
    "": "Waiting",
    "sending": "Sending",
    "failed": "Failed",
    "sent": "Sent",
    "cancelled": "Cancelled",
    "expired": "Expired",
    "returned": "Returned",
}
_FILTERS = ("task", "status", "q")
_NOTICES = {"cancel": "tasks-cancelled", "send": "tasks-sent"}


async def show(page: Page) -> Response:
    """Render the tasks. The search field takes a task ID, or a stamp as `name=value`."""
    filters = _filters(page)
    text = filters.get("q", "").strip()
    stamp, task_id = (text, None) if "=" in text else (None, text or None)
    cursor = page.request.query_params.get("cursor") or None
    parameters = {
        "task": filters.get("task"),
        "status": filters.get("status"),
        "stamp": stamp,
        "taskId": task_id,
    }
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        tasks=GetRequest("/delayed-tasks", [*parameters.items(), ("limit", ROWS), ("cursor", cursor)]),
        groups=GetRequest("/delayed-tasks/summary", [("task", filters.get("task")), ("stamp", stamp)]),
    )
    raise_refused(*responses.values())
    link = partial(_link, filters)
    return await page.show(
        "delayed.html",
        filters=filters,
        task_id=task_id,
        tabs=TABS,
        link=link,
        paged=bool(cursor),
        **responses,
    )


async def change(page: Page) -> Response:
    """Cancel or send the selected tasks."""
    fields = await page.form()
    action = str(fields.get("action", ""))
    task_ids = list(dict.fromkeys(map(str, fields.getlist("task"))))
    if action not in _NOTICES or not task_ids:
        return page.redirect(_link(_filters(page)))
    result = await page.api.send("POST", f"/delayed-tasks/{action}", {"taskIds": task_ids})
    if result["unchanged"]:
        return page.redirect(_link(_filters(page)), "tasks-unchanged", len(result["unchanged"]))
    return page.redirect(_link(_filters(page)), _NOTICES[action], result["count"])


def _filters(page: Page) -> dict[str, str]:
    return {name: value for name, value in page.query if name in _FILTERS}


def _link(filters: dict[str, str], **changes: str) -> str:
    query = urlencode({name: value for name, value in (filters | changes).items() if value})
    return f"delayed?{query}" if query else "delayed"


ROUTES: Routes = (
    ("GET", "/ui/delayed", show),
    ("POST", "/ui/delayed", change),
)
