"""`tocsin report`: how often jobs kept their service levels, and the times that missed them."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, Any

import typer

from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.job_zones import run_clock
from tocsin_cli.options import (
    Format,
    JobOption,
    OptionalJob,
    Output,
    Server,
    Team,
    Time,
    TimeMode,
    command_group,
    day_of,
    job_of,
    range_of,
)
from tocsin_cli.views.emit import Columns, Item, Table, emit, table_of
from tocsin_cli.views.times import Clock

app = command_group()
_MAX_ITEMS = 10_000_000
_LEVELS = {"start": "startWithin", "succeed": "succeedWithin"}


def _percent(text: str) -> float:
    """Parse `99.5` or `99.5%`. Raises Failure (2)."""
    with suppress(ValueError):
        if 0 <= (percent := float(text.strip().removesuffix("%"))) <= 100:
            return percent
    raise usage(
        f"{text!r} is not a valid percentage for --at-least", "write one from 0 to 100, such as 99.5%"
    )


@app.command()
def report(
    job: OptionalJob = None,
    owner: Annotated[str | None, typer.Option("--owner", help="Jobs of this owner.")] = None,
    job_option: JobOption = None,
    start: Annotated[
        str | None,
        typer.Option(
            "--from", metavar="DATE", help="First day, in UTC; default: 30 days before the last one."
        ),
    ] = None,
    end: Annotated[
        str | None, typer.Option("--to", metavar="DATE", help="Last day, in UTC; default: today.")
    ] = None,
    at_least: Annotated[
        float | None,
        typer.Option(
            "--at-least",
            metavar="PERCENT",
            parser=_percent,
            help="Return 1 if a job kept a service level less often.",
        ),
    ] = None,
    breaches: Annotated[
        bool, typer.Option("--breaches", help="List the scheduled times that missed a level, with the cause.")
    ] = False,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> int:
    """Show how often jobs kept their service levels."""
    job = job_of(job, job_option)
    first = day_of(start, "--from")
    last = day_of(end, "--to")
    if breaches and at_least is not None:
        raise usage("--at-least does not apply to --breaches", "leave one of them out")
    if first and last and first > last:
        raise usage(f"--from {first} is after --to {last}", "exchange them")
    filters: dict[str, Any] = {"owner": owner, "job": job, "from": first and f"{first}T00:00:00Z"}
    with Client(server, team=team) as client:
        if breaches:
            filters |= range_of(start, end)
            items = list(client.items("/breaches", _MAX_ITEMS, **filters))
            emit(items, output, name="runId", table=_breach_table(run_clock(client, time)))
            return 0
        filters["to"] = last and f"{last}T00:00:00Z"
        items = list(client.items("/service-levels", _MAX_ITEMS, **filters))
        if not items:
            _check_names(client, job, owner)
    emit(items, output, name="jobName", table=_level_table())
    low = [
        item
        for item in items
        if at_least is not None and _kept_count(item) * 100 < at_least * item["checked"]
    ]
    if low:
        note(f"below {at_least:g} %: {', '.join(sorted({item['jobName'] for item in low}))}")
    return 1 if low else 0


def _check_names(client: Client, job: str | None, owner: str | None) -> None:
    """Fail for a misspelt job or owner, which would seem to keep its level."""
    if job is not None:
        client.get(job_path(job))
    if owner is not None and not list(client.items("/jobs", 1, owner=owner)):
        fix = "`tocsin job list` shows the owners"
        raise Failure(
            f"no job has the owner {owner!r}", exit_code=ExitCode.NOT_FOUND, code="not_found", fix=fix
        )


def _level(item: Item) -> str:
    return _LEVELS.get(item["level"], str(item["level"]))


def _kept_count(item: Item) -> int:
    return int(item["checked"] - item["breached"])


def _share(item: Item) -> str:
    """Return the percentage, rounded down, so that 100 % means no breach."""
    return f"{_kept_count(item) * 10_000 // item['checked'] / 100:g} %" if item["checked"] else "-"


def _level_table() -> Table:
    columns: Columns = {
        "JOB": "jobName",
        "LEVEL": _level,
        "KEPT": _share,
        "TIMES": "checked",
        "BREACHES": "breached",
        "EXCUSED": "excused",
        "OWNER": "owner",
    }
    return table_of(columns, wide=("OWNER",))


def _breach_table(clock: Clock) -> Table:
    columns: Columns = {
        "JOB": "jobName",
        "LEVEL": _level,
        "SCHEDULED": clock.column("nominalTime"),
        "TIMES": "count",
        "CAUSE": "cause",
        "RECOVERED": clock.column("recoveredAt"),
        "RUN": "runId",
    }
    return table_of(columns, wide=("RUN",))
