"""`tocsin import`: convert entries of celery beat, RedBeat and django-celery-beat to job files, with a report."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import Format, Output, command_group
from tocsin_cli.views.counts import counted

if TYPE_CHECKING:
    from collections.abc import Sequence

    from beatshard.celery_beat.importing import ImportedEntry
    from tocsin_cli.views.emit import Cells, Item

app = command_group()


class Source(StrEnum):
    """Scheduler to import entries from."""

    BEAT = "beat"
    REDBEAT = "redbeat"
    DJANGO = "django-celery-beat"


@app.command(name="import")
def import_entries(
    source: Annotated[Source, typer.Argument(help="Scheduler to import entries from.", show_default=False)],
    directory: Annotated[
        Path | None,
        typer.Argument(
            metavar="[DIR]",
            help="Directory for one file per job; default: all jobs on stdout.",
            show_default=False,
        ),
    ] = None,
    celery_app: Annotated[
        str,
        typer.Option(
            "-A", "--app", envvar="TOCSIN_CELERY_APP", metavar="APP", help="Celery app, as for `celery -A`."
        ),
    ] = "",
    force: Annotated[bool, typer.Option("--force", help="Overwrite files with different content.")] = False,
    output: Output = Format.TABLE,
) -> int:
    """Convert the entries of a Celery app's scheduler to job files, and report the result for each entry.

    Exit code 1 if an entry cannot be converted. The report is on stdout, or on stderr if the job files are on stdout.
    """
    from tocsin_cli.files.jobfile import write
    from tocsin_cli.views.emit import emit, yaml_documents
    from tocsin_cli.views.jobs import short_file

    if not celery_app:
        raise usage("no Celery app given", f"pass it as for celery: tocsin import {source} -A proj")
    imported = _read(source, load_app(celery_app))
    texts = {entry.job.name: yaml_documents([short_file(entry.job)]) for entry in imported if entry.job}
    if directory is None:
        print("---\n".join(texts.values()), end="")
    else:
        write(directory, texts, force=force)
    with redirect_stdout(sys.stdout if directory else sys.stderr):
        emit([_item(entry) for entry in imported], output, name="entry", table=_table)
    refused_count = sum(entry.result == "refused" for entry in imported)
    note(f"{counted(len(texts), 'job')}, {counted(refused_count, 'entry', 'entries')} refused")
    return ExitCode.NO if refused_count else ExitCode.OK


def load_app(name: str) -> Any:
    """Import the Celery app with its modules. Raises Failure (2)."""
    from celery.app.utils import find_app

    from tocsin_cli.workflow_arguments import add_working_directory

    add_working_directory()
    try:
        celery_app = find_app(name)
        celery_app.loader.import_default_modules()
        celery_app.finalize()
    except Exception as error:
        raise usage(
            f"the Celery app {name} cannot be imported: {type(error).__name__}: {' '.join(str(error).split())}",
            "run the command where `celery -A` works, with the same environment",
        ) from None
    return celery_app


def _read(source: Source, celery_app: Any) -> list[ImportedEntry]:
    """Return the entries. Raises Failure (6) if their store cannot be read."""
    from beatshard.celery_beat import importing
    from beatshard.celery_beat.redbeat import StoreError

    readers = {
        Source.BEAT: importing.from_beat,
        Source.REDBEAT: importing.from_redbeat,
        Source.DJANGO: importing.from_django,
    }
    try:
        return readers[source](celery_app)
    except StoreError as error:
        raise Failure(
            f"cannot read the entries of {source}: {' '.join(error.detail.split())}",
            exit_code=ExitCode.UNREACHABLE,
            code="unreadable",
            fix=error.fix,
        ) from error


def _item(imported: ImportedEntry) -> Item:
    job = imported.job
    return {
        "entry": imported.entry,
        "result": str(imported.result),
        "job": job.name if job else None,
        "paused": job.paused if job else None,
        "detail": imported.detail,
    }


def _table(items: Sequence[Item], wide: bool) -> Cells:
    rows = []
    for item in items:
        job = f"{item['job']} (paused)" if item["paused"] else item["job"] or "-"
        rows.append([item["result"], item["entry"], job, item["detail"]])
    return ["RESULT", "ENTRY", "JOB", "DETAIL"], rows
