"""`tocsin import`: convert the entries of cron, Kubernetes, systemd and Celery to job files, with a report."""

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

    from tocsin.model.imported_entry import ImportedEntry
    from tocsin.model.job import JobDocument
    from tocsin_cli.views.emit import Cells, Item

app = command_group()


class Source(StrEnum):
    """Scheduler to import entries from."""

    CRONTAB = "crontab"
    CRONJOB = "cronjob"
    SYSTEMD = "systemd"
    BEAT = "beat"
    REDBEAT = "redbeat"
    DJANGO = "django-celery-beat"


# Required and other options of the schedulers that are read from files.
_FILE_OPTIONS = {
    Source.CRONTAB: (("--from", "--tz", "--pool"), ("--start", "--system", "--user")),
    Source.CRONJOB: (("--from",), ("--tz", "--pool", "--start", "--namespace", "--linked")),
    Source.SYSTEMD: (("--from", "--tz", "--pool"), ("--start",)),
}
_MISSING_OPTION_FIXES = {
    "--from": "pass a file, a directory, or - for stdin",
    "--tz": "pass the time zone of the host, which `timedatectl` shows: --tz Europe/Berlin",
    "--pool": "name the host as a pool of workers: --pool db-1, or --pool default for `tocsin dev`",
}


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
    *,
    paths: Annotated[
        list[str] | None,
        typer.Option("--from", metavar="PATH", help="File, directory, or - for stdin. Repeatable."),
    ] = None,
    tz: Annotated[str | None, typer.Option("--tz", help="IANA time zone of the host or cluster.")] = None,
    pool: Annotated[str | None, typer.Option("--pool", help="Pool of workers for the jobs.")] = None,
    start: Annotated[
        str | None, typer.Option("--start", metavar="TIME", help="Time from which the jobs are scheduled.")
    ] = None,
    system: Annotated[bool, typer.Option("--system", help="The crontab has a user column.")] = False,
    user: Annotated[
        str | None, typer.Option("--user", help="Owner of a crontab without that column.")
    ] = None,
    namespace: Annotated[
        str | None, typer.Option("--namespace", help="Kubernetes namespace of CronJobs that name none.")
    ] = None,
    linked: Annotated[
        bool, typer.Option("--linked", help="Refer to the CronJob instead of copying its pod template.")
    ] = False,
    celery_app: Annotated[
        str,
        typer.Option(
            "-A", "--app", envvar="TOCSIN_CELERY_APP", metavar="APP", help="Celery app, as for `celery -A`."
        ),
    ] = "",
    force: Annotated[bool, typer.Option("--force", help="Overwrite files with different content.")] = False,
    output: Output = Format.TABLE,
) -> int:
    """Convert the entries of another scheduler to job files, and report the result for each entry.

    Exit code 1 if an entry cannot be converted. The report is on stdout, or on stderr if the job files are on stdout.
    """
    from tocsin_cli.files.jobfile import write
    from tocsin_cli.importing.leftovers import leftover_warning, source_header
    from tocsin_cli.importing.sources import checked_options, import_files
    from tocsin_cli.views.emit import yaml_documents

    flags = {
        "--from": paths or None, "--tz": tz, "--pool": pool, "--start": start, "--system": system or None,
        "--user": user, "--namespace": namespace, "--linked": linked or None,
    }  # fmt: skip
    _check_flags(source, [flag for flag, value in flags.items() if value is not None])
    headers: dict[str, str] = {}
    if paths:
        options = checked_options(tz, pool, start, user=user, namespace=namespace, is_linked=linked)
        rows = import_files(source, paths, options)
        imported = [row for _, row in rows]
        headers = {row.job.name: source_header(source, path, options) for path, row in rows if row.job}
        output = Format.WIDE if output is Format.TABLE else output  # job names and details must stay whole
    elif celery_app:
        imported = _read(source, load_app(celery_app))
    else:
        raise usage("no Celery app given", f"pass it as for celery: tocsin import {source} -A proj")
    texts = {entry.job.name: yaml_documents([_job_file(entry.job)]) for entry in imported if entry.job}
    if directory is None:
        print("---\n".join(texts.values()), end="")
    else:
        files = {name: headers.get(name, "") + text for name, text in texts.items()}
        # Leftovers of a source are reported below.
        write(directory, files, force=force, lists_others=not paths)
    exit_code = _report(imported, output, directory)
    if directory and paths and (warning := leftover_warning(directory, texts, source, paths, options)):
        note(warning)
    return exit_code


def _report(imported: Sequence[ImportedEntry], output: Format, directory: Path | None) -> int:
    """Print the rows, their totals and the needed policy, and return the exit code."""
    from tocsin_cli.importing.policy import needed_policy
    from tocsin_cli.views.emit import emit

    jobs = [entry.job for entry in imported if entry.job]
    with redirect_stdout(sys.stdout if directory else sys.stderr):
        emit([_item(entry) for entry in imported], output, name="entry", table=_table)
    refused_count = sum(entry.result == "refused" for entry in imported)
    note(
        f"{counted(len({job.name for job in jobs}), 'job')}, {counted(refused_count, 'entry', 'entries')} refused"
    )
    if policy := needed_policy(jobs):
        note(policy)
    return ExitCode.NO if refused_count else ExitCode.OK


def _check_flags(source: Source, flags: Sequence[str]) -> None:
    """Raise Failure (2) if an option is missing, or belongs to another scheduler."""
    required, optional = _FILE_OPTIONS.get(source, ((), ()))
    for flag in flags:
        if flag not in (*required, *optional):
            raise usage(f"{flag} is not an option of `tocsin import {source}`", f"remove {flag}")
    fixes = {flag: _MISSING_OPTION_FIXES[flag] for flag in required if flag not in flags}
    if source is Source.CRONTAB and ("--system" in flags) == ("--user" in flags):
        fixes["either --system or --user"] = (
            "pass --system for /etc/crontab and /etc/cron.d, or --user NAME for the output of `crontab -l`"
        )
    if fixes:
        raise usage(f"`tocsin import {source}` needs {', '.join(fixes)}", "; ".join(fixes.values()))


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


def _job_file(job: JobDocument) -> Item:
    """Return the job file, with `stopGrace` as the manual writes it."""
    from tocsin_cli.views.jobs import short_file

    document = short_file(job)
    if "stopGraceSec" in (command := document["task"].get("command") or {}):
        command["stopGrace"] = f"{command.pop('stopGraceSec'):g}s"
    return document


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
