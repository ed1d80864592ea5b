"""System page: processes, releases, queues, maintenance, unreadable messages (operators); quota, secrets, tokens."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from tocsin_api.console.api_client import GetRequest, RefusedError, segment
from tocsin_api.console.page import Page, Routes

ROWS = 20
_DUTIES = ("serving", "cordoned", "draining")


async def show(page: Page, token: dict[str, Any] | None = None) -> Response:
    """Render the sections that the user's role allows. `token`: newly created token, shown only once."""
    first_rows = [("limit", ROWS)]
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        findings=GetRequest("/findings"),
        workers=GetRequest("/workers"),
        nodes=GetRequest("/nodes"),
        releases=GetRequest("/releases"),
        queues=GetRequest("/queues"),
        maintenance=GetRequest("/maintenance"),
        messages=GetRequest("/dead-messages", first_rows),
        quota=GetRequest("/quota"),
        secrets=GetRequest("/secrets", first_rows),
        tokens=GetRequest("/tokens", [("limit", 100)]),
        changes=GetRequest("/audit-events", first_rows),
    )
    principal = responses.pop("principal")
    refused = {
        name: response.problem for name, response in responses.items() if isinstance(response, RefusedError)
    }
    allowed: dict[str, Any] = {
        name: None if name in refused else response for name, response in responses.items()
    }
    problems = [problem for problem in refused.values() if problem.get("code") != "forbidden"]
    return await page.show("system.html", principal, token=token, problems=problems, **allowed)


async def change(page: Page) -> Response:
    """Change the state of a worker, the current release, the maintenance mode, or the tokens of the team."""
    fields = await page.form()
    action = str(fields.get("action", ""))
    name = str(fields.get("id", ""))
    if action in _DUTIES:
        await page.api.send("PUT", f"/workers/{segment(name)}/duty", {"duty": action})
    elif action in ("halt", "go-on"):
        body = {"on": action == "halt", "reason": str(fields.get("reason", "")) or None}
        await page.api.send("PUT", "/maintenance", body)
    elif action == "activate":
        await page.api.send("POST", f"/releases/{segment(name)}/activate")
    elif action == "create-token":
        body = {"name": name, "role": str(fields.get("role", "viewer"))}
        return await show(page, await page.api.send("POST", "/tokens", body))
    elif action == "revoke":
        await page.api.send("DELETE", f"/tokens/{segment(name)}")
    return page.redirect("system", "done")


ROUTES: Routes = (
    ("GET", "/ui/system", show),
    ("POST", "/ui/system", change),
)
