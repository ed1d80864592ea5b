"""List of runs with its filters, counts and chart, and the actions on many runs."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin.ids import parse_run_id
from tocsin.model.cause import cause_title
from tocsin.model.status import FINAL, RunStatus
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin_api.console import batch_actions, charts, formats
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused
from tocsin_api.console.page import Page, Routes

ROWS = 50
MAX_CHIPS = 8
Filters = list[tuple[str, Any]]
TABS: dict[str, tuple[str, tuple[str, str]]] = {  # label and filter of each tab
    "": ("All", ("status", "")),
    "unresolved": ("Unresolved", ("unresolved", "true")),
    "failed": ("Failed", ("status", "failed")),
    "running": ("Running", ("inProgress", "true")),
    "waiting": ("Waiting", ("inProgress", "false")),
    "succeeded": ("Succeeded", ("status", "succeeded")),
    "ended": ("Skipped or cancelled", ("status", "skipped,cancelled")),
}
# Tabs that list runs of any age, unless the URL has a period.
_TIMELESS_TABS = (
    "unresolved",
    "running",
    "waiting",
)
SPANS = {
    "1h": ("Last hour", timedelta(hours=1)),
    "": ("Last day", timedelta(days=1)),
    "7d": ("Last 7 days", timedelta(days=7)),
    "30d": ("Last 30 days", timedelta(days=30)),
}
_JOB_FILTERS = ("name", "owner", "label", "kind")
_URL_FILTERS = ("q", *_JOB_FILTERS, "reason", "cause", "from", "to", "tab", "since", "count")


class RunList:
    """Filters in the URL of the list, and their counterparts in the API."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.filters = {name: value for name, value in page.query if name in _URL_FILTERS}
        self.tab = tab if (tab := self.filters.get("tab", "")) in TABS else ""
        _, self.span = SPANS.get(self.filters.get("since", ""), SPANS[""])
        # A cursor is valid only with the filters of the first page, so links to later pages contain their start.
        parameters = page.request.query_params
        later = parameters.get("start") if "cursor" in parameters else None
        self.start = self.filters.get("from") or later or charts.start_of(page, self.span).isoformat()

    @property
    def of_jobs(self) -> Filters:
        """Filters of the runs' jobs."""
        values = {name: self.filters.get(name) for name in _JOB_FILTERS}
        if not values["name"] and "q" in self.filters:
            values["name"] = f"*{self.filters['q'].strip().strip('*')}*"
        return list(values.items())

    def of_tab(self, tab: str, *, with_cause: bool = True) -> Filters:
        """Return the filters of the runs on a tab."""
        start = self.filters.get("from") if tab in _TIMELESS_TABS else self.start
        causes = [(name, self.filters.get(name)) for name in ("reason", "cause") if with_cause]
        return [*self.of_jobs, TABS[tab][1], ("from", start), ("to", self.filters.get("to")), *causes]

    def link(self, **changed: str) -> str:
        """Return the URL of this list with changed filters."""
        query = {name: value for name, value in {**self.filters, **changed}.items() if value}
        return "runs" + (f"?{urlencode(query)}" if query else "")

    def chips(self) -> list[tuple[str, Any]]:
        """Return the filters that have no field of their own, with their texts."""
        clock, filters = self.page.clock, self.filters
        chips: list[tuple[str, Any]] = [
            (name, f"{name}: {filters[name]}")
            for name in ("name", "owner", "label", "reason")
            if name in filters
        ]
        if "cause" in filters:
            chips.append(("cause", cause_title(filters["cause"])))
        return chips + [
            (name, clock.bound(name, filters[name])) for name in ("from", "to") if name in filters
        ]


async def index(page: Page) -> Response:
    """Render the list of runs."""
    runs = RunList(page)
    if key := parse_run_id(runs.filters.get("q", "").strip()):
        return page.redirect(f"runs/{key}")
    cursor = page.request.query_params.get("cursor")
    this_page = [("cursor", cursor), ("limit", ROWS), ("partial", "true")]
    requests = {
        "principal": GetRequest("/whoami"),
        "runs": GetRequest("/runs", [*runs.of_tab(runs.tab), *this_page]),
    }
    if runs.tab in ("failed", "unresolved"):
        requests["causes"] = page.summary(*runs.of_tab(runs.tab, with_cause=False), ("by", "cause"))
    # Each count would repeat a search by name, which is the expensive part of that page.
    if "q" not in runs.filters:
        requests |= {tab: page.count(*runs.of_tab(tab, with_cause=False)) for tab in _TIMELESS_TABS}
        if not runs.filters.keys() & {"from", "to"}:
            requests["hours"] = charts.hours_request(page, runs.span, *runs.of_jobs)
    # Rows on the screen that have left the list: console.js asks for their present state.
    stale = [run for run in page.request.query_params.getlist("stale")[:ROWS] if parse_run_id(run)]
    responses = await page.api.gather(**requests, **{run: GetRequest(f"/runs/{run}") for run in set(stale)})
    raise_refused(responses["principal"], responses["runs"], responses.get("causes"))
    bodies = {name: body for name, body in responses.items() if not isinstance(body, RefusedError)}
    hours = bodies.get("hours", {}).get("items", [])
    job_filters = {name: runs.filters.get(name, "") for name in _JOB_FILTERS}
    return await page.show(
        "runs.html", bodies["principal"], runs=bodies["runs"], causes=bodies.get("causes"), view=runs, tabs=TABS,
        spans=SPANS, paged=cursor is not None, total=_total(runs, bodies.get("causes")), max_chips=MAX_CHIPS,
        counts=_counts(bodies, hours), chart=charts.run_columns(page.clock, hours, job_filters),
        is_timeless=runs.tab in _TIMELESS_TABS, stale=[bodies[run] for run in stale if run in bodies],
        task_kinds=JOB_KINDS,
    )  # fmt: skip


def _counts(bodies: dict[str, Any], hours: list[dict[str, Any]]) -> dict[str, str]:
    """Return the number on each tab that could be counted."""
    counts = {
        tab: formats.short(bodies[tab]["count"]) + ("" if bodies[tab]["complete"] else "+")
        for tab in _TIMELESS_TABS
        if tab in bodies
    }
    if hours:
        by_status = sum((Counter(hour["counts"]) for hour in hours), Counter[str]())
        for tab in TABS.keys() - _TIMELESS_TABS:
            _, (_, statuses) = TABS[tab]
            count = (
                sum(by_status[status] for status in statuses.split(",")) if statuses else by_status.total()
            )
            counts[tab] = formats.short(count)
    return counts


def _total(runs: RunList, causes: dict[str, Any] | None) -> int | None:
    """Return the number of unresolved failures in the list, or None if not all were counted."""
    if runs.tab != "unresolved" or causes is None or not causes["complete"] or "reason" in runs.filters:
        return None
    cause = runs.filters.get("cause")
    return sum(group["count"] for group in causes["items"] if cause in (None, group["cause"]))


async def change(page: Page) -> Response:
    """Retry, dismiss or cancel the selected runs after a confirmation, or all unresolved failures of the list."""
    fields, runs = await page.form(), RunList(page)
    action, back = str(fields.get("action", "retry")), runs.link()
    selected = [str(run) for run in fields.getlist("run")]
    if fields.get("all"):
        action, _, expected = str(fields["all"]).partition(" ")
        matching = await batch_actions.matching(
            page.api, runs.of_tab("unresolved"), page.number({"all": expected}, "all")
        )
        selected = [run["runId"] for run in matching]
    elif not selected:
        return page.redirect(back, "unselected")
    elif "confirmed" not in fields:
        return await _confirmation(page, action, selected, back)
    if action == "cancel":
        return page.redirect(back, "cancelled", await batch_actions.cancel(page.api, selected))
    if action == "dismiss":
        return page.redirect(back, "dismissed", await batch_actions.dismiss(page.api, selected))
    count = await batch_actions.retry(page.api, selected)
    return page.redirect(back, "retried" if count == len(selected) else "retried-some", count)


async def _confirmation(page: Page, action: str, selected: list[str], back: str) -> Response:
    """Render the runs that an action applies to, and the number of those that it leaves out."""
    requests = {run: GetRequest(f"/runs/{run}") for run in selected[: 2 * ROWS] if parse_run_id(run)}
    responses = await page.api.gather(principal=GetRequest("/whoami"), **requests)
    principal = responses.pop("principal")
    runs = [responses[run] for run in requests if not isinstance(responses[run], RefusedError)]
    affected, left_out = [], Counter[str]()
    for run in runs:
        if run["status"] not in FINAL if action == "cancel" else run["unresolved"]:
            affected.append(run)
        else:
            left_out["already handled" if run["status"] == RunStatus.FAILED else run["status"]] += 1
    action = action if action in ("cancel", "dismiss") else "retry"
    return await page.show(
        "confirm_runs.html", principal, action=action, runs=affected, left_out=left_out, back=back
    )


ROUTES: Routes = (
    ("GET", "/ui/runs", index),
    ("POST", "/ui/runs", change),
)
