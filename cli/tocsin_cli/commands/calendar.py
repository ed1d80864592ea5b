"""`tocsin calendar`: upcoming and missed times of all jobs."""

from __future__ import annotations

from typing import Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format, From, Output, Server, Team, Time, TimeMode, To, command_group, range_of
from tocsin_cli.views.emit import Columns, Table, emit, table_of
from tocsin_cli.views.times import Clock

app = command_group()


@app.command()
def calendar(
    start: From = None,
    end: To = None,
    missed: Annotated[
        bool, typer.Option("--missed", help="List the jobs that missed times since --from.")
    ] = False,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show the upcoming and missed times of all jobs by hour; by default for a day from the current hour."""
    if missed and not start:
        raise usage("--missed needs a start in the past", "add --from with a date, such as --from 2026-03-31")
    with Client(server, team=team) as client:
        page = client.get("/occurrences", **range_of(start or f"{client.now:%Y-%m-%dT%H}:00:00Z", end))
    clock = Clock(mode=time, now=client.now)
    if missed:
        emit(page["missed"], output, name="jobName", table=_missed_table(clock))
        omitted = sum(hour["missed"] for hour in page["items"]) - sum(gap["count"] for gap in page["missed"])
        if omitted > 0:
            note(f"earlier missed times are not shown ({omitted}); use an earlier --to")
    else:
        columns: Columns = {"HOUR": clock.column("time"), "UPCOMING": "scheduled", "MISSED": "missed"}
        emit(page["items"], output, name="time", table=table_of(columns))
    if not page["complete"]:
        note("not all jobs and times were counted, so the numbers are lower bounds")


def _missed_table(clock: Clock) -> Table:
    columns: Columns = {
        "JOB": "jobName",
        "MISSED": lambda gap: f"{gap['count']}{'+' if gap['atLeast'] else ''}",
        "FIRST": clock.column("firstTime"),
        "LAST": clock.column("lastTime"),
    }
    return table_of(columns)
