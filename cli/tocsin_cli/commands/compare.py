"""`tocsin compare`: the next times of a Celery app's entries under celery beat and under tocsin."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import Format, Output, command_group
from tocsin_cli.views.counts import counted

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from beatshard.celery_beat.comparison import ComparedEntry
    from tocsin_cli.views.emit import Cells, Item

app = command_group()


@app.command(name="compare")
def compare(
    celery_app: Annotated[
        str,
        typer.Option(
            "-A", "--app", envvar="TOCSIN_CELERY_APP", metavar="APP", help="Celery app, as for `celery -A`."
        ),
    ] = "",
    scheduler: Annotated[
        str,
        typer.Option(
            "-S",
            "--scheduler",
            metavar="CLASS",
            help="Present scheduler, as for `celery beat -S`. Default: the app's `beat_scheduler`, or `django` if "
            "django-celery-beat is installed.",
        ),
    ] = "",
    output: Output = Format.TABLE,
) -> int:
    """Show the next times of each entry and row under celery beat and under tocsin, and the differences.

    Needs no database of tocsin and no broker, and changes nothing. Exit code 1 if there is a difference.
    """
    from beatshard.celery_beat import switching
    from beatshard.celery_beat.redbeat import StoreError
    from tocsin_cli.commands.import_entries import load_app
    from tocsin_cli.views.emit import emit

    if not celery_app:
        raise usage("no Celery app given", "pass it as for celery: tocsin compare -A proj")
    try:
        plan = switching.plan(load_app(celery_app), scheduler)
    except StoreError as error:
        detail = f"cannot compare the entries: {' '.join(error.detail.split())}"
        raise Failure(detail, exit_code=ExitCode.UNREACHABLE, code="unreadable", fix=error.fix) from error
    emit([_item(entry, plan.zone) for entry in plan.entries], output, name="entry", table=_table)
    different = sum(bool(entry.differences) for entry in plan.entries)
    note(
        f"{counted(len(plan.entries), 'entry', 'entries')}, {different} with differences; times are in {plan.zone}"
    )
    for line in (*plan.obstacles, *plan.notes):
        note(line)
    return ExitCode.NO if different or plan.obstacles else ExitCode.OK


def _item(compared: ComparedEntry, zone: str) -> Item:
    from zoneinfo import ZoneInfo

    def texts(times: Sequence[datetime]) -> list[str]:
        return [at.astimezone(ZoneInfo(zone)).isoformat(timespec="seconds") for at in times]

    return {
        "entry": compared.name,
        "celery": texts(compared.celery),
        "tocsin": texts(compared.tocsin),
        "differences": list(compared.differences),
    }


def _table(items: Sequence[Item], wide: bool) -> Cells:
    from itertools import zip_longest

    rows: list[list[str]] = []
    for item in items:
        times = ([at[:19].replace("T", " ") for at in item[key]] or ["-"] for key in ("celery", "tocsin"))
        rows += map(list, zip_longest([item["entry"]], *times, item["differences"] or ["none"], fillvalue=""))
    return ["ENTRY", "CELERY BEAT", "TOCSIN", "DIFFERENCE"], rows
