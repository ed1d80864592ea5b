"""Front page: everything that needs a person, however old, and what the team's jobs are doing."""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin_api.console import charts, lateness_chart
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused
from tocsin_api.console.page import Page, Routes
from tocsin_api.console.workflow_list_page import WorkflowList

DAY = timedelta(days=1)  # period of the missed times
ROWS = 10  # of each list
CAUSES = 12
JOBS = 5  # shown for each cause
_DETAILED_FINDINGS = ("dead_runs", "runs_waiting", "workflows_stuck")  # other sections show these


async def show(page: Page) -> Response:
    """Render the front page."""
    owner = ("owner", page.request.query_params.get("owner"))
    partial = ("partial", "true")
    rows = ("limit", ROWS)
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        failed=page.summary(("unresolved", "true"), ("by", "cause"), owner),
        waits=GetRequest("/waits", [owner, partial]),
        breaches=GetRequest("/breaches", [("open", "true"), owner, rows]),
        stuck=GetRequest("/workflow-causes"),
        maintenance=GetRequest("/maintenance"),
        calendar=GetRequest("/occurrences", [("from", (page.clock.now - DAY).isoformat()), partial]),
        running=GetRequest("/runs", [("status", "running"), owner, rows, partial]),
        hours=charts.hours_request(page, DAY, owner),
        lateness=GetRequest("/runs/lateness", [owner, partial]),
        findings=GetRequest("/findings"),
        teams=GetRequest("/teams", [partial]),
    )
    principal, findings = responses.pop("principal"), responses.pop("findings")  # only operators get findings
    raise_refused(principal)
    if not principal["operator"]:
        responses["teams"] = {}
    refused = {error.code: error for error in responses.values() if isinstance(error, RefusedError)}
    bodies: dict[str, Any] = {
        name: {} if isinstance(body, RefusedError) else body for name, body in responses.items()
    }
    hours = bodies.pop("hours").get("items", [])
    is_new_team = not bodies["calendar"].get("next") and not await _has_jobs(page)
    return await page.show(
        "now.html",
        principal,
        **bodies,
        refused=list(refused.values()),
        owner=owner[1] or "",
        max_jobs=JOBS,
        max_causes=CAUSES,
        chart=charts.run_columns(page.clock, hours, {"owner": owner[1] or ""}),
        findings=[] if isinstance(findings, RefusedError) else _new(findings["items"]),
        is_new_team=is_new_team,
        lateness_chart=lateness_chart.build(page, bodies["lateness"].get("items", [])),
        stuck_link=WorkflowList(page, {"tab": "stuck"}).link,
    )


async def _has_jobs(page: Page) -> bool:
    first = [("limit", 1)]
    lists = await page.api.gather(jobs=GetRequest("/jobs", first), workflows=GetRequest("/workflows", first))
    return any(isinstance(body, RefusedError) or body["items"] for body in lists.values())


def _new(findings: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the problems that no other section of the page shows."""
    return [
        finding
        for finding in findings
        if finding["level"] != "note" and finding["code"] not in _DETAILED_FINDINGS
    ]


async def change(page: Page) -> Response:
    """Retry or dismiss the unresolved failures with one cause, if their number is still the displayed one."""
    fields = await page.form()
    chosen = {name: str(fields[name]) for name in ("cause", "owner") if fields.get(name)}
    body = {"filter": chosen, "expect": page.number(fields, "expect")}
    back = f"?{urlencode({'owner': chosen['owner']})}" if "owner" in chosen else ""
    if fields.get("action") == "dismiss":
        response = await page.api.send("POST", "/dead-letters/discard", body)
        return page.redirect(back, "dismissed", response["count"])
    response = await page.api.send("POST", "/dead-letters/redrive", {**body, "workflows": "continue"})
    return page.redirect(
        back, "retried" if response["count"] == body["expect"] else "retried-some", response["count"]
    )


ROUTES: Routes = (
    ("GET", "/ui/", show),
    ("POST", "/ui/failures", change),
)
