"""`tocsin status`: everything that needs attention, like the front page of the console."""

from __future__ import annotations

from typing import Any

from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.job_zones import run_clock
from tocsin_cli.options import DetailOutput, Format, Server, Team, Time, TimeMode, command_group, start_of
from tocsin_cli.views.details import print_details
from tocsin_cli.views.emit import Item, emit
from tocsin_cli.views.status import needs_attention, status_details

app = command_group()
_MAX_ROWS = 20
_MAX_COUNTED_RUNS = 2000
_FINDINGS_WITH_SECTIONS = ("dead_runs", "runs_waiting", "workflows_stuck")


@app.command()
def status(
    output: DetailOutput = None, time: Time = TimeMode.RELATIVE, server: Server = None, team: Team = None
) -> int:
    """Show everything that needs attention; exit code 1 if there is anything.

    That is: unresolved failures, overdue runs, stuck workflows, open breaches of service levels, the missed times of
    the last day, maintenance, and for operators the problems of the cluster and of other teams.
    """
    with Client(server, team=team) as client:
        report = _read(client, team)
        if output in (None, Format.TABLE, Format.WIDE):
            print_details(status_details(report, run_clock(client, time), client.link()))
        elif output:
            emit([report], output, name="team", single=True)
    return ExitCode.NO if needs_attention(report) else ExitCode.OK


def _read(client: Client, team: str | None) -> Item:
    """Return the response of the API for each section. Sections that cannot be read are listed under `errors`."""
    principal = client.get("/whoami")
    requests: dict[str, tuple[str, dict[str, Any]]] = {
        "maintenance": ("/maintenance", {}),
        "failures": ("/runs/summary", {"by": "cause", "unresolved": True, "countLimit": _MAX_COUNTED_RUNS}),
        "waits": ("/waits", {}),
        "stuckWorkflows": ("/workflows", {"stuck": True, "limit": _MAX_ROWS}),
        "stuckCauses": ("/workflow-causes", {}),
        "breaches": ("/breaches", {"open": True, "limit": _MAX_ROWS}),
        "calendar": ("/occurrences", {"from": start_of("24h", client.now)}),
        **({"findings": ("/findings", {})} if principal["operator"] else {}),
        **({"teams": ("/teams", {})} if principal["operator"] and not team else {}),
    }
    report: Item = {"team": team or principal["namespace"], "errors": {}}
    for section, (path, query) in requests.items():
        try:
            report[section] = client.get(path, **query)
        except Failure as failure:
            report["errors"][section] = failure.message
    teams = report.pop("teams", {}).get("items", ())
    report["otherTeams"] = [row for row in teams if row["name"] != report["team"] and row["needsAttention"]]
    report["missed"] = report.pop("calendar", {}).get("missed", [])
    report["findings"] = [
        finding
        for finding in report.get("findings", {}).get("items", ())
        if finding["level"] != "note" and finding["code"] not in _FINDINGS_WITH_SECTIONS
    ]
    return report
