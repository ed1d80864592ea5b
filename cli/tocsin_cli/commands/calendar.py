"""`tocsin calendar`: upcoming and missed times of all jobs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format, From, Output, Server, Team, Time, TimeMode, To, range_of
from tocsin_cli.views.emit import Item, Table, emit
from tocsin_cli.views.times import Clock

app = typer.Typer(rich_markup_mode=None, add_completion=False)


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
        emit(page["items"], output, name="time", table=_hour_table(clock))
    if not page["complete"]:
        note("not all jobs and times were counted, so the numbers are lower bounds")


def _hour_table(clock: Clock) -> Callable[[Sequence[Item], bool], Table]:
    def build(hours: Sequence[Item], wide: bool) -> Table:
        rows = [[clock.show(hour["time"]), str(hour["scheduled"]), str(hour["missed"])] for hour in hours]
        return ["HOUR", "UPCOMING", "MISSED"], rows

    return build


def _missed_table(clock: Clock) -> Callable[[Sequence[Item], bool], Table]:
    def build(gaps: Sequence[Item], wide: bool) -> Table:
        rows = [
            [
                gap["jobName"],
                f"{gap['count']}{'+' if gap['atLeast'] else ''}",
                clock.show(gap["firstTime"]),
                clock.show(gap["lastTime"]),
            ]
            for gap in gaps
        ]
        return ["JOB", "MISSED", "FIRST", "LAST"], rows

    return build
