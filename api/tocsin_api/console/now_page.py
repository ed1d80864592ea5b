"""Front page: failed, delayed and missed runs that require action."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from starlette.responses import Response

from tocsin_api.console import batch_actions
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused
from tocsin_api.console.page import Page, Routes

PATIENCE = timedelta(minutes=1)  # shorter waits are not shown
DAY = timedelta(days=1)  # period of the missed times and failed workflows
WORKFLOWS = 10
CAUSES = 6  # groups of waiting runs whose cause is read
JOBS = 5  # shown for each reason
_DETAILED_FINDINGS = ("dead_runs", "runs_waiting")  # findings that other sections show in detail


@dataclass(slots=True)
class WaitingGroup:
    """Runs that wait for the same cause."""

    cause: dict[str, Any]
    run_id: str  # run with the longest wait
    count: int = 0
    oldest: str = ""
    names: list[str] = field(default_factory=list)


async def show(page: Page) -> Response:
    """Render the front page."""
    yesterday = (page.clock.now - DAY).isoformat()
    before = (page.clock.now - PATIENCE).isoformat()
    waiting = [("status", "queued,waiting"), ("by", "reason,job"), ("to", before)]
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        failed=page.summary(("unresolved", "true"), ("by", "reason")),
        waiting=page.summary(*waiting, ("from", "1970-01-02T00:00:00Z")),
        maintenance=GetRequest("/maintenance"),
        # Failed workflows cannot be dismissed like unresolved failures, so only those of the last day are shown.
        workflows=GetRequest("/workflows", [("status", "failed"), ("from", yesterday), ("limit", WORKFLOWS)]),
        calendar=GetRequest("/occurrences", [("from", yesterday), ("partial", "true")]),
        findings=GetRequest("/findings"),
    )
    findings = responses.pop("findings")  # refused unless the user is an operator
    raise_refused(responses["principal"])
    failed, delayed = responses["failed"], responses["waiting"]
    return await page.show(
        "now.html",
        responses["principal"],
        failed=failed,
        failures=[] if isinstance(failed, RefusedError) else failed["items"],
        delayed=delayed,
        waiting=[] if isinstance(delayed, RefusedError) else await _causes(page, delayed["items"]),
        maintenance=responses["maintenance"],
        calendar=responses["calendar"],
        workflows=responses["workflows"],
        findings=[] if isinstance(findings, RefusedError) else _new(findings["items"]),
        refused=[response for response in responses.values() if isinstance(response, RefusedError)],
        most_jobs=JOBS,
    )


def _new(findings: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the problems that no other section of the page shows."""
    return [
        finding
        for finding in findings
        if finding["level"] != "note" and finding["code"] not in _DETAILED_FINDINGS
    ]


async def _causes(page: Page, groups: list[dict[str, Any]]) -> list[WaitingGroup]:
    """Read the cause of the oldest run in each of the largest groups, and merge groups with the same cause."""
    largest = groups[:CAUSES]
    responses = await page.api.gather(
        **{
            str(number): GetRequest(f"/runs/{group['oldestRunId']}/why")
            for number, group in enumerate(largest)
        }
    )
    by_cause: dict[str, WaitingGroup] = {}
    for number, group in enumerate(largest):
        why = responses[str(number)]
        if isinstance(why, RefusedError) or not why["waiting"] or not why["causes"]:
            continue  # the run has started in the meantime
        cause = why["causes"][0]
        waiting = by_cause.setdefault(
            f"{cause['code']} {cause['fix']}", WaitingGroup(cause, group["oldestRunId"])
        )
        waiting.count += group["count"]
        waiting.names += group["jobNames"]
        waiting.oldest = min(waiting.oldest or group["oldestTime"], group["oldestTime"])
    return sorted(by_cause.values(), key=lambda waiting: waiting.oldest)


async def change(page: Page) -> Response:
    """Retry or dismiss the unresolved failures of a group, if their number is still the displayed one."""
    fields = await page.form()
    chosen = {name: fields[name] for name in ("job", "reason") if fields.get(name)}
    body: dict[str, Any] = {
        "filter": {**chosen, "reason": [chosen["reason"]]} if "reason" in chosen else chosen
    }
    body["expect"] = int(str(fields.get("expect", "0")))
    action = "discard" if fields.get("action") == "dismiss" else "redrive"
    if action == "redrive" and "confirmed" not in fields:
        runs = await batch_actions.unresolved(page.api, list(chosen.items()))
        if confirmation := await batch_actions.confirmation(page, fields, runs, ""):
            return confirmation
    response = await page.api.send("POST", f"/dead-letters/{action}", body)
    return page.redirect("", "dismissed" if action == "discard" else "retried", response["count"])


ROUTES: Routes = (
    ("GET", "/ui/", show),
    ("POST", "/ui/failures", change),
)
