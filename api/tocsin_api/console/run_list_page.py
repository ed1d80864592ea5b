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
from tocsin.model.wait import WAIT_TITLES
from tocsin_api.console import batch_actions, charts, formats, lateness_chart
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused
from tocsin_api.console.page import Page, Routes

ROWS = 50
MAX_CHIPS = 8
Filters = list[tuple[str, Any]]
TABS: dict[str, tuple[str, dict[str, str]]] = {  # label and filters of each tab
    "": ("All", {}),
    "unresolved": ("Unresolved", {"unresolved": "true"}),
    "failed": ("Failed", {"status": "failed"}),
    "running": ("Running", {"inProgress": "true"}),
    "waiting": ("Waiting", {}),  # has its own operation in the API
    "scheduled": ("Scheduled", {"status": "scheduled", "inProgress": "false"}),
    "succeeded": ("Succeeded", {"status": "succeeded"}),
    "ended": ("Skipped or cancelled", {"status": "skipped,cancelled"}),
}
# Tabs that list runs of any age, unless the URL has a period.
_TIMELESS_TABS = (
    "unresolved",
    "running",
    "waiting",
    "scheduled",
)
SPANS = {
    "1h": ("Last hour", timedelta(hours=1)),
    "": ("Last day", timedelta(days=1)),
    "7d": ("Last 7 days", timedelta(days=7)),
    "30d": ("Last 30 days", timedelta(days=30)),
}
_WAIT_TITLES = {cause.value: title for cause, title in WAIT_TITLES.items()}
_JOB_FILTERS = ("name", "owner", "label", "kind")
_RUN_FILTERS = ("reason", "cause", "from", "to")  # of all tabs except Waiting
_WAIT_FILTERS = {"waitsFor": "cause", "target": "target", "tier": "tier"}  # with their names in the API
_COMMON_FILTERS = ("q", *_JOB_FILTERS, "tab", "since", "count")


def _filters_of_tab(tab: str, values: dict[str, str]) -> dict[str, str]:
    """Return the values that apply to a tab, without empty ones."""
    names = (*_COMMON_FILTERS, *((*_WAIT_FILTERS, "chart") if tab == "waiting" else _RUN_FILTERS))
    return {name: value for name, value in values.items() if value and name in names}


class RunList:
    """Filters in the URL of the list, and their counterparts in the API."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.tab = tab if (tab := page.request.query_params.get("tab", "")) in TABS else ""
        self.filters = _filters_of_tab(self.tab, dict(page.query))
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
        return [
            *self.of_jobs,
            *TABS[tab][1].items(),
            ("from", start),
            ("to", self.filters.get("to")),
            *causes,
        ]

    @property
    def of_waits(self) -> Filters:
        """Filters of waiting runs by cause, target and tier."""
        return [
            (api_name, self.filters[name]) for name, api_name in _WAIT_FILTERS.items() if name in self.filters
        ]

    def link(self, **changed: str) -> str:
        """Return the URL of this list with changed filters."""
        query = _filters_of_tab(changed.get("tab", self.tab), self.filters | changed)
        query |= {name: changed[name] for name in ("cursor", "start") if name in changed}
        return "runs" + (f"?{urlencode(query)}" if query else "")

    def chips(self) -> list[tuple[str, Any]]:
        """Return the filters that have no field of their own, with their texts."""
        clock = self.page.clock
        filters = self.filters
        chips: list[tuple[str, Any]] = [
            (name, f"{name}: {filters[name]}")
            for name in ("name", "owner", "label", "reason", "target", "tier")
            if name in filters
        ]
        if cause := filters.get("waitsFor"):
            chips.append(("waitsFor", f"waits for: {_WAIT_TITLES.get(cause, cause)}"))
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
    requests = _requests(page, runs, cursor)
    # Rows on the screen that have left the list: console.js asks for their present state.
    stale = [run for run in page.request.query_params.getlist("stale")[:ROWS] if parse_run_id(run)]
    responses = await page.api.gather(**requests, **{run: GetRequest(f"/runs/{run}") for run in set(stale)})
    raise_refused(responses["principal"], responses["runs"], responses.get("causes"))
    bodies = {name: body for name, body in responses.items() if not isinstance(body, RefusedError)}
    if runs.tab == "waiting" and not runs.of_waits:
        bodies["waiting"] = bodies["runs"]
    hours = bodies.get("hours", {}).get("items", [])
    lateness = bodies.get("lateness", {})
    job_filters = {name: runs.filters.get(name, "") for name in _JOB_FILTERS}
    return await page.show(
        "runs.html",
        bodies["principal"],
        runs=bodies["runs"],
        causes=bodies.get("causes"),
        view=runs,
        tabs=TABS,
        spans=SPANS,
        paged=cursor is not None,
        total=_total(runs, bodies.get("causes")),
        max_chips=MAX_CHIPS,
        counts=_counts(bodies, hours),
        chart=charts.run_columns(page.clock, hours, job_filters),
        is_timeless=runs.tab in _TIMELESS_TABS,
        stale=[bodies[run] for run in stale if run in bodies],
        task_kinds=JOB_KINDS,
        wait_titles=_WAIT_TITLES,
        lateness=lateness,
        lateness_chart=lateness_chart.build(page, lateness.get("items", [])),
    )


def _requests(page: Page, runs: RunList, cursor: str | None) -> dict[str, GetRequest]:
    """Return the requests for the list, the numbers on the tabs and the charts."""
    this_page = [("cursor", cursor), ("limit", ROWS)]
    partial = ("partial", "true")
    requests = {"principal": GetRequest("/whoami")}
    if runs.tab == "waiting":
        requests["runs"] = page.waiting_runs(*runs.of_jobs, *runs.of_waits, *this_page)
        requests["lateness"] = GetRequest("/runs/lateness", [("owner", runs.filters.get("owner")), partial])
    else:
        requests["runs"] = GetRequest("/runs", [*runs.of_tab(runs.tab), *this_page, partial])
    if runs.tab in ("failed", "unresolved"):
        requests["causes"] = page.summary(*runs.of_tab(runs.tab, with_cause=False), ("by", "cause"))
    # Each count would repeat a search by name, which is the expensive part of that page.
    if "q" in runs.filters:
        return requests
    for tab in _TIMELESS_TABS:
        if tab != "waiting":
            requests[tab] = page.count(*runs.of_tab(tab, with_cause=False))
        elif runs.tab != "waiting" or runs.of_waits:
            requests[tab] = page.waiting_runs(*runs.of_jobs, ("limit", 1))
    if not runs.filters.keys() & {"from", "to"}:
        requests["hours"] = charts.hours_request(page, runs.span, *runs.of_jobs)
    return requests


def _counts(bodies: dict[str, Any], hours: list[dict[str, Any]]) -> dict[str, str]:
    """Return the number on each tab that could be counted."""
    counts = {
        tab: formats.short(bodies[tab]["count"]) + ("" if bodies[tab]["complete"] else "+")
        for tab in _TIMELESS_TABS
        if tab in bodies
    }
    if waiting := bodies.get("waiting"):  # not rounded, because the front page shows the same number
        counts["waiting"] = f"{waiting['count']:,}" + ("" if waiting["complete"] else "+")
    if hours:
        by_status = sum((Counter(hour["counts"]) for hour in hours), Counter[str]())
        for tab in TABS.keys() - _TIMELESS_TABS:
            statuses = TABS[tab][1].get("status")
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
    fields = await page.form()
    runs = RunList(page)
    action = str(fields.get("action", "retry"))
    back = runs.link()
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
    affected = []
    left_out = Counter[str]()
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
