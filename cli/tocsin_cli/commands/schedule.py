"""`tocsin schedule`: explain schedules without a server."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Annotated, Any

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.options import Format, Output, command_group

app = command_group("Explain schedules without a server.")


@app.command("explain")
def explain(
    expression: Annotated[
        str, typer.Argument(metavar="EXPR", help='Quoted schedule: "30 2 * * *", "every 15m", "@daily".')
    ],
    tz: Annotated[str | None, typer.Option("--tz", help="IANA time zone; default: UTC.")] = None,
    count: Annotated[int, typer.Option("--next", min=1, max=1000, help="Number of times to show.")] = 5,
    start: Annotated[
        str | None, typer.Option("--from", metavar="TIME", help="Time or first day; default: now.")
    ] = None,
    gap: Annotated[str | None, typer.Option("--gap", help="Skipped hour: next_valid or skip.")] = None,
    fold: Annotated[str | None, typer.Option("--fold", help="Repeated hour: first or both.")] = None,
    output: Output = Format.TABLE,
) -> None:
    """Describe a schedule and list its next times."""
    from tocsin import schedules
    from tocsin.clock import now
    from tocsin.errors import ScheduleError
    from tocsin.schedules.advice import warnings_for
    from tocsin.schedules.faults import faults_of
    from tocsin.schedules.typed_times import parse_time, preview_start
    from tocsin_cli.flags import as_typed

    try:
        schedule = schedules.parse(_mapping(expression, tz, gap, fold))
        since = preview_start(parse_time(start or "now"), schedule.time_zone, now())
    except ScheduleError as error:
        errors = faults_of(as_typed(expression) | _flags(tz, gap, fold))
        # Prefer a fix that replaces the whole schedule, because it keeps the zone of --tz.
        best = next((item for item in errors if item.field == error.field and "{" in item.fix), error)
        raise Failure(
            f"{'--from' if error.field == 'time' else error.field}: {error.detail}",
            exit_code=ExitCode.INVALID,
            code=error.code,
            problems=[str(item) for item in errors if item.field != error.field],
            fix=best.fix,
        ) from None
    if output in {Format.TABLE, Format.WIDE}:
        from tocsin.schedules.outlook import excluded_before
        from tocsin_cli.views.explain import excluded_lines, explanation

        times = schedules.preview(schedule, since, count)
        print(
            explanation(schedules.describe(schedule), times, schedule.time_zone, since, has_start=bool(start))
        )
        if excluded := excluded_before(schedule, since, times):
            print("\n".join(["\nExcluded in this period:", *excluded_lines(excluded, schedule.time_zone)]))
        for warning in warnings_for(schedule, since, max(times, default=None)):
            print(f"\nwarning: {warning}")
    else:
        _print_data(schedule, since, count, output)


def _mapping(expression: str, tz: str | None, gap: str | None, fold: str | None) -> dict[str, Any]:
    """Return the schedule as a mapping, parsed like the schedule of a job file."""
    from tocsin import schedules
    from tocsin_cli.flags import as_typed

    mapping = as_typed(expression)
    needs_zone = tz is not None and "at" in mapping  # a local time is not valid without its zone
    if not expression.strip().startswith("{") and not needs_zone:
        # Parsed without the flags first, so that errors quote the expression as typed.
        schedules.parse(expression)
    return mapping | _flags(tz, gap, fold)


def _flags(tz: str | None, gap: str | None, fold: str | None) -> dict[str, Any]:
    return {
        key: value for key, value in (("timeZone", tz), ("gap", gap), ("fold", fold)) if value is not None
    }


def _print_data(schedule: Any, since: datetime, count: int, output: Format) -> None:
    from tocsin.schedules.outlook import preview_document
    from tocsin_cli.views.emit import yaml_documents

    body: dict[str, Any] = preview_document(schedule, since, count)
    texts = body["times"]
    match output:
        case Format.YAML:
            print(yaml_documents([body]), end="")
        case Format.JSON:
            print(json.dumps(body, ensure_ascii=False, indent=2))
        case _:
            print("\n".join(json.dumps({"time": text}) if output is Format.JSONL else text for text in texts))
