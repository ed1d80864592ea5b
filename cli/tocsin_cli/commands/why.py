"""`tocsin why`: explain a scheduled time of a job."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from tocsin_cli.client import Client, job_path
from tocsin_cli.failures import note
from tocsin_cli.options import Format, JobArgument, Output, Server, Team, Time, TimeMode, command_group
from tocsin_cli.views.emit import emit
from tocsin_cli.views.tables import clean
from tocsin_cli.views.times import Clock, parse_instant, zone_of

app = command_group()
# With these codes, the time of the response may be only the start of the requested day.
_WITHOUT_TIME = {"not_a_time", "no_schedule", "before_start", "after_end", "deleted", "beyond_history"}


@app.command()
def why(
    job: JobArgument,
    at: Annotated[
        str | None,
        typer.Argument(
            metavar="[TIME]",
            help="Scheduled time, such as 07:00 or 2027-03-25T07:00 in the job's time zone, or a day such as "
            "yesterday for its first one; default: the last one.",
            show_default=False,
        ),
    ] = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Explain why a job ran, ran late or did not run at a scheduled time."""
    with Client(server, team=team) as client:
        explanation = client.get(f"{job_path(job)}/why", at=at)
    if output not in (Format.TABLE, Format.WIDE):
        emit([explanation], output, name="code", single=True)
        return
    clock = Clock(mode=time, now=client.now)
    zone = explanation["timeZone"]
    if at is None or (not _is_complete(at) and explanation["code"] not in _WITHOUT_TIME):
        print(f"{clock.show(explanation['nominalTime'], zone)}:")
    print(clean(explanation["answer"]))
    for step in explanation["steps"]:
        print(clean(f"  {_step_time(step['at'], explanation)}  {step['text']}{_reference(step)}"))
    if at is None and explanation["nextTime"]:
        print(f"next: {clock.show(explanation['nextTime'], zone)}")
    if explanation["fix"]:
        note(f"fix: {clean(explanation['fix'])}")


def _is_complete(time: str) -> bool:
    """Return whether a time has both its date and its time of day."""
    return "-" in time and ":" in time


def _step_time(text: str | None, explanation: dict[str, Any]) -> str:
    """Format a time in the job's zone with milliseconds, and with the date unless it is the scheduled day."""
    if text is None:
        return " " * len("00:00:00.000")
    zone = zone_of(explanation["timeZone"])
    local = parse_instant(text).astimezone(zone)
    clock = f"{local:%H:%M:%S}.{local.microsecond // 1000:03}"
    same_day = local.date() == parse_instant(explanation["nominalTime"]).astimezone(zone).date()
    return clock if same_day else f"{local:%Y-%m-%d} {clock}"


def _reference(step: dict[str, Any]) -> str:
    return f" ({step['ref']})" if step["ref"] else ""
