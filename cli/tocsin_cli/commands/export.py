"""`tocsin export`: write jobs as job files. Applying these files changes nothing."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from tocsin_cli import batch_actions
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import note
from tocsin_cli.files.jobfile import write
from tocsin_cli.options import Server, command_group
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import yaml_documents
from tocsin_cli.views.jobs import document_of, job_file, short_file

app = command_group()
_ALL = 10_000_000


@app.command()
def export(
    directory: Annotated[
        Path | None,
        typer.Argument(
            metavar="[DIR]",
            help="Directory for one file per job; default: all jobs on stdout.",
            show_default=False,
        ),
    ] = None,
    name: batch_actions.Name = None,
    owner: batch_actions.Owner = None,
    label: batch_actions.Label = None,
    of_set: Annotated[
        str | None, typer.Option("--set", help="Jobs of this set. Apply the files with the same --set.")
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite files with different content.")] = False,
    server: Server = None,
) -> int:
    """Export jobs as job files, without default values."""
    from tocsin_cli.applying import SET

    labels = [*(label or ()), *([f"{SET}={of_set}"] if of_set else ())]
    with Client(server) as client:
        jobs = list(client.items("/jobs", _ALL, name=name, owner=owner, label=labels))
    texts = {job["name"]: yaml_documents([_short(job, in_a_set=of_set is not None)]) for job in jobs}
    if directory is None:
        print("---\n".join(texts.values()), end="")
    else:
        write(directory, texts, force=force)
    note(counted(len(texts), "job"))
    return ExitCode.OK


def _short(job: dict[str, Any], *, in_a_set: bool) -> dict[str, Any]:
    """Return the job's file without default values, or with all values if the server is newer than this client."""
    from pydantic import ValidationError

    from tocsin.model.job import JobDocument
    from tocsin_cli.applying import APPLIED, SET

    document = document_of(job)
    internal_labels = {APPLIED, SET} if in_a_set else {APPLIED}
    document["labels"] = {
        key: value for key, value in (job.get("labels") or {}).items() if key not in internal_labels
    }
    try:
        return short_file(JobDocument.model_validate(document))
    except ValidationError:
        note(f"{job['name']} has fields that this version does not know; it is exported unchanged")
        return job_file(document)
