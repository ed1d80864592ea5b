"""`tocsin job create` and `tocsin job edit`: from flags, from a file or in an editor.

An edit reads the job, builds and validates the complete new document, and sends a merge patch with the version that
it is based on. If the job has changed in the meantime, the exit code is 5 and nothing is overwritten.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tocsin_cli import flags, task_flags
from tocsin_cli.client import Client, job_path
from tocsin_cli.failures import Failure, naming_flags, note, usage
from tocsin_cli.options import Format, JobArgument, Output, Server, Time, TimeMode, option_group
from tocsin_cli.views.emit import emit, yaml_documents
from tocsin_cli.views.jobs import document_of, job_file, job_table
from tocsin_cli.views.times import Clock

if TYPE_CHECKING:
    from tocsin_cli.files.jobfile import JobFile

_POINTERS = flags.POINTERS | task_flags.POINTERS
File = Annotated[str | None, typer.Option("-f", "--file", metavar="PATH", help="Job file; `-` is stdin.")]


@option_group("task", task_flags.TaskFlags)
@option_group("flag_values", flags.document)
def create(
    name: Annotated[str | None, typer.Argument(metavar="NAME", help="Name of the job.")] = None,
    *,
    task: task_flags.TaskFlags,
    flag_values: dict[str, Any],
    file: File = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> None:
    """Create a job from flags, or all jobs of a file."""
    if (file is None) == (name is None) or (file is not None and (flag_values or task.given())):
        raise usage(
            "pass either NAME with flags, or a file",
            "run `tocsin job create NAME --url …` or `tocsin job create -f FILE`",
        )
    with naming_flags({} if file else _POINTERS), Client(server) as client:
        if file:
            documents = [entry.job.document() for entry in _load(file)]
        else:
            documents = [_validate({"name": name, "task": task.task()} | flag_values)]
        if len(documents) > 1:  # validate all jobs first, so that normally all or none are created
            for document in documents:
                try:
                    client.post("/jobs?dryRun=true", document)
                except Failure:
                    note(f"{document['name']} was rejected; nothing was created")
                    raise
        for document in documents:
            created = client.post("/jobs", document)
            note(f"created {document['name']} ({created['jobId']})")
        jobs = [client.get(job_path(document["name"])) for document in documents]
        _show(jobs, client, output, time, single=file is None)


@option_group("task", task_flags.TaskFlags)
@option_group("flag_values", flags.document)
def edit(
    job: JobArgument,
    *,
    task: task_flags.TaskFlags,
    flag_values: dict[str, Any],
    file: File = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> None:
    """Change a job with flags, a file, or in $EDITOR without either."""
    if file is not None and (flag_values or task.given()):
        raise usage("a file cannot be combined with flags", "use only one of them")
    with Client(server) as client:
        existing = _without_newer_fields(client.get(job_path(job)))
        if file is not None:
            _save(client, existing, _with_pause_and_set(_load(file), existing))
        elif flag_values or task.given():
            if task.given():
                flag_values["task"] = task.task(next(iter(existing["task"]), None))
            with naming_flags(_POINTERS):
                _save(client, existing, _validate(flags.merge(document_of(existing), flag_values)))
        else:
            _edit_in_editor(client, existing)
        _show([client.get(job_path(existing["jobId"]))], client, output, time, single=True)


def _without_newer_fields(job: dict[str, Any]) -> dict[str, Any]:
    """Return the job without the fields that only a newer server knows: an edit neither checks nor changes them."""
    from pydantic import ValidationError

    from tocsin.model.job import JobDocument
    from tocsin.model.problems import problems_of

    document = document_of(job)
    try:
        JobDocument.model_validate(document)
    except ValidationError as error:
        supported = deepcopy(job)
        for problem in problems_of(error, JobDocument, document):
            if problem.code == "unknown_field":
                *path, name = problem.pointer.removeprefix("#/").split("/")
                parent: Any = supported
                for key in path:
                    parent = parent[int(key) if isinstance(parent, list) else key]
                del parent[name]
        return supported
    return job


def _from_files(jobs: list[JobFile], existing: dict[str, Any]) -> dict[str, Any]:
    name = existing["name"]
    if len(jobs) != 1 or jobs[0].name != name:
        raise usage(f"the file must contain exactly the job {name}", "use `tocsin apply -f` for other jobs")
    return jobs[0].replacing(existing).job.document()


def _with_pause_and_set(jobs: list[JobFile], existing: dict[str, Any]) -> dict[str, Any]:
    """Return the job of a file with what `apply` keeps as well."""
    from tocsin_cli.applying import APPLIED, SET

    document = _from_files(jobs, existing)
    labels = {name: text for name, text in existing["labels"].items() if name in (SET, APPLIED)}
    paused = (document if jobs[0].says_paused else existing)["paused"]
    return document | {"labels": labels | document["labels"], "paused": paused}


def _save(client: Client, existing: dict[str, Any], document: dict[str, Any]) -> None:
    from tocsin_cli.files.plan import patch_to, plan_update

    step = plan_update(existing, document, client.now)
    if not (patch := patch_to(existing, document)):
        note(f"{existing['name']} has no changes")
        return
    client.patch(job_path(existing["jobId"]), patch, version=step.version)
    note(f"changed {existing['name']}: {', '.join(item.field for item in step.differences)}")
    warn_about_beat(existing)


def warn_about_beat(job: dict[str, Any]) -> None:
    """Warn if the job comes from a Celery app's beat schedule, since the app's next start overwrites the change."""
    labels = job.get("labels") or {}
    if labels.get("source") == "beat":
        app = labels.get("app", "?")
        note(
            f"this job comes from the beat schedule of the Celery app {app!r}, whose next start will overwrite this "
            "change: change the beat schedule instead"
        )


def _edit_in_editor(client: Client, existing: dict[str, Any]) -> None:
    from tocsin_cli.editor import in_editor
    from tocsin_cli.terminal import interactive

    if not interactive():
        raise usage("no changes given, and no terminal for an editor", "add flags or -f FILE")
    name = existing["name"]
    in_editor(
        yaml_documents([job_file(existing)]),
        lambda path: _save(client, existing, _from_files(_load(path), existing)),
        f"tocsin job edit {name} -f",
    )


def _validate(document: dict[str, Any]) -> dict[str, Any]:
    """Return the canonical document. Raises Failure (7) with every invalid field."""
    from pydantic import ValidationError

    from tocsin.model.job import JobDocument
    from tocsin_cli.exits import ExitCode
    from tocsin_cli.files.findings import from_validation

    try:
        return JobDocument.model_validate(flags.with_absolute_time(document)).document()
    except ValidationError as error:
        problems = from_validation(error, document)
        raise Failure(
            "the job is not valid",
            exit_code=ExitCode.INVALID,
            code="validation",
            problems=[f"{pointer}: {problem}" for pointer, problem, _ in problems],
            fix="; ".join(dict.fromkeys(fix for _, _, fix in problems)),
        ) from None


def _load(path: str) -> list[JobFile]:
    from tocsin_cli.files.findings import failure
    from tocsin_cli.files.jobfile import load

    loaded = load([path])
    if loaded.findings:
        raise failure(loaded.findings)
    for entry in loaded.jobs:
        for warning in entry.number_warnings:  # the server does not see how a number was written
            note(f"warning: {entry.name}: {warning.detail}; {warning.fix}")
    return loaded.jobs


def _show(
    jobs: list[dict[str, Any]], client: Client, output: Format, time: TimeMode, *, single: bool
) -> None:
    for job in jobs:
        for warning in job.get("warnings", ()):
            note(f"warning: {job['name']}: {warning['detail']}; {warning['fix']}")
    table = job_table(Clock(mode=time, now=client.now))
    emit(jobs, output, name="name", table=table, single=single, document=job_file)
