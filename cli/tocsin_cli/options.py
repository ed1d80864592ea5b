"""Options that several commands share, and the helpers that declare commands."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import wraps
from typing import Annotated, Any

import typer

from tocsin_cli import completion
from tocsin_cli.failures import usage
from tocsin_cli.help_format import HelpCommand, HelpGroup

Command = Callable[..., Any]


class _App(typer.Typer):
    """Typer app whose commands have the help layout of tocsin."""

    def command(self, name: str | None = None, **options: Any) -> Any:
        return super().command(name, cls=HelpCommand, **options)


def command_group(description: str | None = None) -> typer.Typer:
    """Return the Typer app of a module. With a description, its commands are subcommands, even a single one."""
    app = _App(cls=HelpGroup, rich_markup_mode=None, add_completion=False)
    if description:
        app.callback(help=description, no_args_is_help=True)(lambda: None)
    return app


def option_group(
    name: str, group: Callable[..., object], *, without: str = ""
) -> Callable[[Command], Command]:
    """Replace a command's parameter `name` with the options that `group` declares as its parameters.

    The command receives the result of `group` for the given values. `without` names an option to leave out.
    """
    options = dict(inspect.signature(group, eval_str=True).parameters)
    options.pop(without, None)

    def decorate(command: Command) -> Command:
        @wraps(command)
        def call(**values: Any) -> Any:
            result = group(**{option: values.pop(option) for option in options})
            return command(**values, **{name: result})

        parameters = [
            parameter.replace(kind=parameter.KEYWORD_ONLY)
            for declared in inspect.signature(command, eval_str=True).parameters.values()
            for parameter in (options.values() if declared.name == name else [declared])
        ]
        call.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        return call

    return decorate


class Format(StrEnum):
    """Output format of data on stdout."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    JSONL = "jsonl"
    YAML = "yaml"
    NAME = "name"


class TimeMode(StrEnum):
    """Format of times in tables; JSON and YAML always use RFC 3339 in UTC."""

    RELATIVE = "relative"
    LOCAL = "local"
    NOMINAL = "nominal"
    UTC = "utc"
    ISO = "iso"


Output = Annotated[Format, typer.Option("-o", "--output", help="Output format.")]
DetailOutput = Annotated[
    Format | None, typer.Option("-o", "--output", help="Output format; default: a detail view.")
]
ResultOutput = Annotated[
    Format | None, typer.Option("-o", "--output", help="Print the result on stdout in this format.")
]
Time = Annotated[TimeMode, typer.Option("--time", help="Format of times; `nominal` is the job's time zone.")]
Server = Annotated[
    str | None,
    typer.Option(
        "--server",
        envvar="TOCSIN_API_URL",
        metavar="URL",
        help="URL of the API; default http://127.0.0.1:7420.",
    ),
]
Team = Annotated[
    str | None,
    typer.Option(
        "--team", envvar="TOCSIN_TEAM", metavar="TEAM", help="Read the data of another team (operators only)."
    ),
]
Wait = Annotated[
    bool, typer.Option("--wait", help="Wait until the run has ended; the exit code is its outcome.")
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Files = Annotated[
    list[str] | None,
    typer.Option("-f", "--file", metavar="PATH", help="Same as the argument PATH. Repeatable."),
]
Paths = Annotated[
    list[str] | None,
    typer.Argument(metavar="[PATH]...", help="Job files and directories; `-` is stdin.", show_default=False),
]


Modules = Annotated[
    list[str] | None,
    typer.Option(
        "--module", metavar="MODULE", help="Python module whose `@job` decorators declare jobs. Repeatable."
    ),
]


def paths_of(
    command: str, path: list[str] | None, file: list[str] | None, module: list[str] | None = None
) -> list[str]:
    """Return the paths given as arguments and with -f. Raises Failure (2) if there are none."""
    if not (paths := [*(path or ()), *(file or ())]) and not module:
        raise usage("no file given", f"pass a job file or a directory: `tocsin {command} PATH`")
    return paths


def seconds_of(text: str | None, option: str = "--timeout") -> float | None:
    """Parse the duration of an option and return it in seconds. Raises Failure (2)."""
    from tocsin.errors import ScheduleError
    from tocsin.schedules.values import duration, meant_duration

    if text is None:
        return None
    in_hours = meant_duration(text) if re.match(r"[0-9.]+[dw]", text) else None
    try:
        return duration(
            "timeout", in_hours or text, low=timedelta(0), high=timedelta(days=366)
        ).total_seconds()
    except ScheduleError:
        fix = f"use a value such as {option} 30s or {option} 5m"
        raise usage(f"{option} {text!r} is not a valid duration", fix) from None


def start_of(since: str | None, now: datetime) -> str | None:
    """Return the time at which the duration of --since begins. Raises Failure (2)."""
    seconds = seconds_of(since, "--since")
    return None if seconds is None else f"{now - timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%SZ}"


def _bounds(text: str, option: str) -> tuple[datetime, datetime]:
    """Return the first and the last instant of a day or time, by default in UTC. Raises Failure (2)."""
    from tocsin.clock import now
    from tocsin.errors import ScheduleError
    from tocsin.schedules.typed_times import bounds_of, parse_time

    try:
        return bounds_of(parse_time(text), "UTC", now())
    except ScheduleError as error:
        raise usage(f"{text!r} is not a valid date or time for {option}", error.fix) from None


def day_of(text: str | None, option: str) -> str | None:
    """Return the day in UTC that an option names. Raises Failure (2)."""
    return None if text is None else _bounds(text, option)[0].astimezone(UTC).date().isoformat()


def period_of(since: str | None, start: str | None, end: str | None, now: datetime) -> dict[str, Any]:
    """Return --since, --from and --to as query parameters. Raises Failure (2)."""
    if since and start:
        raise usage("--since cannot be combined with --from", "omit one of them")
    return range_of(start, end) | ({"from": start_of(since, now)} if since else {})


def range_of(start: str | None, end: str | None) -> dict[str, Any]:
    """Return --from and --to as query parameters; a date is a whole day. Raises Failure (2)."""
    from tocsin.schedules.values import instant_text

    return {
        "from": start and instant_text(_bounds(start, "--from")[0]),
        "to": end and instant_text(_bounds(end, "--to")[1]),
    }


From = Annotated[
    str | None,
    typer.Option("--from", metavar="TIME", help="Start, such as 2027-03-25T07:00, or the first day; in UTC."),
]
To = Annotated[
    str | None, typer.Option("--to", metavar="TIME", help="End, such as `now`, or the last day; in UTC.")
]
Timeout = Annotated[
    str | None,
    typer.Option("--timeout", metavar="DURATION", help="Stop waiting after this time, with exit code 8."),
]
Limit = Annotated[int, typer.Option("--limit", min=1, max=100_000, help="Maximum number of items.")]
Reason = Annotated[str | None, typer.Option("--reason", help="Free-text reason, stored with the job or run.")]
JobArgument = Annotated[
    str, typer.Argument(metavar="JOB", help="Name or ID of a job.", autocompletion=completion.job_names)
]
RunArgument = Annotated[str, typer.Argument(metavar="RUN", help="Full or short ID of a run.")]
OptionalJob = Annotated[
    str | None,
    typer.Argument(
        metavar="[JOB]", help="Name or ID of a job; default: all jobs.", autocompletion=completion.job_names
    ),
]
JobOption = Annotated[
    str | None,
    typer.Option(
        "--job", metavar="JOB", help="Only this job, by name or ID.", autocompletion=completion.job_names
    ),
]


def job_of(argument: str | None, option: str | None) -> str | None:
    """Return the job that is given as an argument or with --job. Raises Failure (2) if the two differ."""
    if argument and option and argument != option:
        raise usage(f"two jobs are given: {argument} and {option}", "pass either JOB or --job")
    return argument or option
