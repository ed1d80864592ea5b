"""View of `tocsin status`."""

from __future__ import annotations

import shlex

from tocsin_cli.views.counts import counted
from tocsin_cli.views.details import Details
from tocsin_cli.views.emit import Cells, Columns, Item, table_of
from tocsin_cli.views.tables import shown_run_id
from tocsin_cli.views.times import Clock

_MAX_ROWS = 10
_MAX_NAMES = 3


def needs_attention(report: Item) -> bool:
    """Return whether a report has a problem, or is incomplete."""
    return bool(
        any(_items(report, section) for section in ("failures", "stuckWorkflows", "breaches"))
        or any(report.get("waits", {}).get(key) for key in ("count", "unfired"))
        or report.get("maintenance", {}).get("on")
        or any(report[section] for section in ("missed", "findings", "otherTeams", "errors"))
    )


def status_details(report: Item, clock: Clock, link: str) -> Details:
    """Return the view of a report, with a section for each kind of problem that it has."""
    failures = _items(report, "failures")
    workflows = _items(report, "stuckWorkflows")
    failure_columns: Columns = {
        "PROBLEM": "title",
        "RUNS": "count",
        "JOBS": _job_names,
        "NEWEST": clock.column("newestTime"),
    }
    breach_columns: Columns = {
        "JOB": "jobName",
        "LEVEL": "level",
        "DEADLINE": clock.column("deadline"),
        "CAUSE": "cause",
        "RUN": "runId",
    }
    missed_columns: Columns = {"JOB": "jobName", "MISSED": "count", "LATEST": clock.column("lastTime")}
    causes = _items(report, "stuckCauses")
    cause_columns: Columns = {"PROBLEM": "title", "WORKFLOWS": "count", "CAUSE": "cause"}
    team_columns: Columns = {
        "TEAM": "name",
        "FAILED": "failed",
        "STUCK": "stuck",
        "WAITING": lambda team: team.get("waiting", team["delayed"]),
    }
    sections: dict[str, str | Cells | None] = {
        "Not checked": "\n".join(f"{section}: {error}" for section, error in report["errors"].items()),
        "Maintenance": _maintenance(report.get("maintenance", {}), clock),
        "Cluster": "\n".join(f"{item['seen']}\n  fix: {item['fix']}" for item in report["findings"]),
        **_table(f"Unresolved failures: {_total(report, 'failures')}", failure_columns, failures),
        "Waiting runs": _waits(report.get("waits", {}), clock),
        **_table(f"Causes of stuck workflows: {_total(report, 'stuckCauses')}", cause_columns, causes),
        **_table("Stuck workflows", {"WORKFLOW": "workflowId", "PROBLEM": "problem"}, workflows),
        **_table("Open breaches of service levels", breach_columns, _items(report, "breaches")),
        **_table("Missed times of the last day", missed_columns, report["missed"]),
        **_table("Other teams", team_columns, report["otherTeams"]),
    }
    commands = [f"tocsin failure list --cause {shlex.quote(group['cause'])}" for group in failures[:1]]
    commands += [f"tocsin workflow get {shlex.quote(item['workflowId'])}" for item in workflows[:1]]
    commands += [f"tocsin status --team {row['name']}" for row in report["otherTeams"][:1]]
    verdict = (
        "needs attention"
        if needs_attention(report | {"otherTeams": []})
        else "has nothing that needs attention"
    )
    verdict += "; other teams have problems" if report["otherTeams"] else ""
    return Details(
        title=f"Team {report['team']} {verdict}", fields={}, sections=sections, commands=commands, link=link
    )


def _items(report: Item, section: str) -> list[Item]:
    return list(report.get(section, {}).get("items", ()))


def _total(report: Item, section: str) -> str:
    page = report.get(section, {})
    return f"{page.get('count')}{'' if page.get('complete') else '+'}"


def _table(heading: str, columns: Columns, items: list[Item]) -> dict[str, Cells]:
    suffix = f" (first {_MAX_ROWS} rows; the console has more)" if len(items) > _MAX_ROWS else ""
    return {heading + suffix: table_of(columns)(items[:_MAX_ROWS], False)}


def _job_names(group: Item) -> str:
    names = group["jobNames"][:_MAX_NAMES]
    return ", ".join(names) + (
        f" and {group['jobs'] - len(names)} more" if group["jobs"] > len(names) else ""
    )


def _maintenance(state: Item, clock: Clock) -> str | None:
    if not state.get("on"):
        return None
    reason = f": {state['reason']}" if state["reason"] else ""
    return f"Scheduling was paused {clock.show(state['since'])}{reason}\n  fix: tocsin maintenance off"


def _waiting_count(item: Item) -> int:
    """Return the waiting runs of a page or group of `GET /waits`. The API of 0.6.0 counts only overdue runs."""
    return int(item["waiting" if "waiting" in item else "count"])


def _waits(page: Item, clock: Clock) -> str:
    lines = []
    if unfired := page.get("unfired"):
        lines.append(
            f"{unfired['jobName']} was due {clock.column('since')(unfired)}, and no node has fired it."
        )
    for group in page.get("items", ()):
        oldest = f"oldest {shown_run_id(group['oldestRunId'])}, due {clock.column('oldestTime')(group)}"
        lines += [
            f"{counted(_waiting_count(group), 'run')} of {_job_names(group)}; {oldest}",
            f"  {group['cause']['detail']}",
        ]
        lines += [f"  fix: {group['cause']['fix']}"] if group["cause"]["fix"] else []
    if unlisted_count := page.get("count") and _waiting_count(page) - sum(map(_waiting_count, page["items"])):
        lines.append(f"… and {counted(unlisted_count, 'run')} with other causes")
    return "\n".join(lines)
