"""Loading of job files: find and parse the files, apply defaults and environment variables, validate the jobs.

A directory is searched recursively for `*.tocsin.yaml` and `*.tocsin.yml`, sorted by name and without hidden
directories such as `.git`. A document with the single key `defaults` sets default values for the following jobs in
the same file. The items of a list count as documents. All errors are collected, so that one run of `lint` reports all
of them.

Environment variables are written as `${env:NAME}`. References to secrets, `${secret:NAME}`, are not replaced here but
by the worker. A doubled dollar sign escapes a reference: `$${env:X}` is the text `${env:X}`. Only text values are
replaced, never keys, and the result is always text, so the environment cannot change the structure of a document.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cache, partial
from graphlib import CycleError, TopologicalSorter
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from pydantic import ValidationError

from tocsin.errors import Problem
from tocsin.model.defaults import keep_unlimited
from tocsin.model.job import JobDocument
from tocsin.model.job_advice import job_warnings
from tocsin.model.workflow_limits import lists_limits
from tocsin.schedules.advice import warnings_for
from tocsin.yaml_strict import Document, Place, Value, YamlError, decode, escape, read_all
from tocsin_cli.failures import note, usage
from tocsin_cli.files.defaults import with_defaults
from tocsin_cli.files.findings import Finding, from_validation, nearest, unusable
from tocsin_cli.files.modules import declared_texts
from tocsin_cli.files.numbers import changed_numbers

SUFFIXES = (".tocsin.yaml", ".tocsin.yml")
_OTHER_SUFFIXES = (".yaml", ".yml", ".json", ".tocsin")
_TASK_FIELD = re.compile(rb'^task:|"task": *\{', re.MULTILINE)
_SAMPLE_BYTES = 65_536
_MAX_LENGTH = 8_000_000  # characters per file
_REFERENCE = re.compile(r"(?<!\$)(\$++)\{env:([^}]*)\}")
FieldProblem = tuple[str, str, str]  # pointer, problem, fix


def substitute(
    value: Value, environment: Mapping[str, str], problems: list[FieldProblem], pointer: str = "#"
) -> Value:
    """Return the value with its references replaced. Undefined variables are added to `problems`."""
    if isinstance(value, dict):
        return {
            key: substitute(item, environment, problems, f"{pointer}/{escape(key)}")
            for key, item in value.items()
        }
    if isinstance(value, list):
        return [substitute(item, environment, problems, f"{pointer}/{i}") for i, item in enumerate(value)]
    if not isinstance(value, str) or "$" not in value:
        return value

    def resolve(match: re.Match[str]) -> str:
        dollars, name = match.groups()
        literal_dollars = "$" * (len(dollars) // 2)
        if len(dollars) % 2 == 0:
            return f"{literal_dollars}{{env:{name}}}"
        if name not in environment:
            problems.append(
                (
                    pointer,
                    f"environment variable {name} is not set",
                    f"set {name}, or replace the reference with a value",
                )
            )
        return literal_dollars + environment.get(name, "")

    end = value.rfind("}") + 1  # beyond it, each unclosed reference would be read to the end
    return _REFERENCE.sub(resolve, value[:end]) + value[end:]


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFile:
    """Job in a file. `says_paused`: the file sets the field `paused`; `lists_limits`: the limits of its workflow.

    `places` maps the JSON pointers of the document to their positions.
    """

    file: str
    place: Place
    job: JobDocument
    says_paused: bool
    lists_limits: bool = False
    places: Mapping[str, Place]
    number_warnings: Sequence[Problem] = ()

    @property
    def name(self) -> str:
        """Name of the job."""
        return self.job.name

    def replacing(self, existing: Mapping[str, Any] | None) -> JobFile:
        """Return the entry as a replacement of the server's job, whose unchanged options do not become limits."""
        if existing is None or self.lists_limits:
            return self
        return replace(self, job=keep_unlimited(self.job, existing))


@dataclass(slots=True)
class LoadedFiles:
    """Jobs and errors of the loaded files."""

    jobs: list[JobFile] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)


def load(
    paths: Sequence[str], environment: Mapping[str, str] | None = None, modules: Sequence[str] = ()
) -> LoadedFiles:
    """Load and validate all files, and the jobs that modules declare. Raises Failure only if one is unreadable."""
    loaded = LoadedFiles()
    jobs_by_name: dict[str, JobFile] = {}
    for name, text in chain(_texts(paths, loaded.findings), declared_texts(modules)):
        findings: list[Finding] = []
        for job in _jobs_of(name, text, os.environ if environment is None else environment, findings):
            if duplicate := jobs_by_name.get(job.name):
                problem = f"the job {job.name} is also in {duplicate.file}:{duplicate.place.line}"
                findings.append(
                    Finding(
                        file=name,
                        place=job.place,
                        pointer="#/name",
                        problem=problem,
                        fix="rename or remove one of them",
                    )
                )
            jobs_by_name[job.name] = job
            loaded.jobs.append(job)
        loaded.findings += sorted(findings, key=lambda finding: finding.place)
    loaded.findings += _circle(jobs_by_name)
    return loaded


def _circle(jobs: Mapping[str, JobFile]) -> list[Finding]:
    """Return a finding if jobs run after each other in a circle. The server sees each of them alone."""
    upstream = {name: entry.job.after.jobs for name, entry in jobs.items() if entry.job.after}
    try:
        TopologicalSorter(upstream).prepare()
    except CycleError as error:
        names = error.args[1][::-1]  # each one runs after the next
        entry = jobs[names[0]]
        problem = f"after forms a circle: {' → '.join(names)}"
        fix = f"remove {names[1]} from after, or change one of the others"
        place = nearest(entry.places, "#/after")
        return [Finding(file=entry.file, place=place, pointer="#/after", problem=problem, fix=fix)]
    return []


class _UnreadableError(Exception):
    """Error that prevents reading a file, with its fix."""

    def __init__(self, problem: str, fix: str, *, invalid_content: bool = False) -> None:
        super().__init__(problem)
        self.problem = problem
        self.fix = fix
        self.invalid_content = invalid_content  # the path is valid, but the content is not


def _texts(paths: Sequence[str], findings: list[Finding]) -> Iterator[tuple[str, str]]:
    """Yield the name and the text of each file once. Unreadable files in a directory become findings."""
    visited: set[str] = set()
    named = {os.path.realpath(path) for path in paths}
    for path in paths:
        is_directory = path != "-" and Path(path).is_dir()
        files = _files(Path(path), named) if is_directory else [Path(path)]
        if not files:
            raise usage(f"no job files in {path}", f"name the files *{SUFFIXES[0]}, or pass a file")
        for file in files:
            name = "<stdin>" if path == "-" else str(file)
            resolved = os.path.realpath(file)
            if resolved in visited:
                continue
            visited.add(resolved)
            try:
                text = _text(None if path == "-" else file)
            except _UnreadableError as error:
                if not is_directory:
                    create_failure = unusable if error.invalid_content else usage
                    raise create_failure(f"{name} cannot be read: {error.problem}", error.fix) from None
                findings.append(
                    Finding(
                        file=name,
                        place=Place(1, 1),
                        pointer="#",
                        problem=f"the file cannot be read: {error.problem}",
                        fix=error.fix,
                    )
                )
            else:
                yield name, text


def _text(file: Path | None) -> str:
    """Return the text of a file, or of stdin for None. Raises _UnreadableError."""
    try:
        with file.open("rb") if file else nullcontext(sys.stdin.buffer) as stream:
            text = decode(stream.read(4 * _MAX_LENGTH + 4), str(file or "FILE"))
    except YamlError as error:
        detail = f"line {error.place.line} {error.problem}"
        raise _UnreadableError(detail, error.fix, invalid_content=True) from None
    except OSError as error:
        if file and file.is_symlink() and not file.exists():
            detail = f"it is a link to {os.readlink(file)}, which does not exist"
            raise _UnreadableError(detail, "remove the link, or restore its target") from None
        raise _UnreadableError(str(error.strerror), "use an existing, readable file") from None
    if len(text) > _MAX_LENGTH:
        raise _UnreadableError(
            f"it has more than {_MAX_LENGTH:,} characters",
            "split it into several files",
            invalid_content=True,
        )
    return text


def _files(path: Path, named: set[str]) -> list[Path]:
    """Return the job files below a directory, and warn about similar files that the command has not `named`."""
    files: list[Path] = []
    for directory, subdirectories, names in os.walk(path):
        subdirectories[:] = [name for name in subdirectories if not name.startswith(".")]
        files += [Path(directory, name) for name in names if name.endswith(SUFFIXES)]
        for other in sorted(Path(directory, name) for name in (*names, *subdirectories)):
            if (reason := _why_ignored(other)) and os.path.realpath(other) not in named:
                note(f"warning: {other} is ignored: {reason}")
    # Pipes and sockets are skipped, because reading them would block. Broken links are kept, to be reported.
    return sorted(file for file in files if file.is_file() or not file.exists())


def _why_ignored(path: Path) -> str | None:
    """Return why the search of a directory omits an entry that seems to have jobs; None for any other entry."""
    with suppress(OSError):
        if path.is_symlink() and any(file.name.endswith(SUFFIXES) for file in path.glob("*")):
            return "links to directories are not followed; pass it as a further path"
        if not path.name.endswith(SUFFIXES) and path.suffix.lower() in _OTHER_SUFFIXES and path.is_file():
            with path.open("rb") as stream:
                if _TASK_FIELD.search(stream.read(_SAMPLE_BYTES)):
                    return f"name it *{SUFFIXES[0]}, or pass it as a further path"
    return None


def _jobs_of(
    name: str, text: str, environment: Mapping[str, str], findings: list[Finding]
) -> Iterator[JobFile]:
    documents, unreadable = read_all(text)
    faults = chain(unreadable, *(document.faults for document in documents))
    findings += [_yaml_finding(name, fault) for fault in faults]
    documents = [item for document in documents for item in document.split()]
    defaults: Value = {}
    defaults_document = None
    for document in documents:
        if isinstance(document.value, dict) and set(document.value) == {"defaults"}:
            defaults = document.value["defaults"]
            defaults_document = document
            if defaults and (document is documents[-1] or not isinstance(defaults, dict)):
                note(
                    f"warning: {name}: `defaults` is ignored; write it as a mapping before the jobs of its own file"
                )
            continue
        problems: list[FieldProblem] = []
        value = document.value
        if not (isinstance(value, dict) and "jobId" in value):  # `-o json` prints a job as it is stored
            if isinstance(defaults, dict) and isinstance(value, dict):
                value = with_defaults(defaults, value)
            value = substitute(value, environment, problems)
        job = _validated(name, document, value, problems)
        findings += [
            Finding(
                file=name, place=nearest(document.places, pointer), pointer=pointer, problem=detail, fix=fix
            )
            for pointer, detail, fix in problems
        ]
        if job is not None and not problems and not document.faults:
            yield replace(job, number_warnings=tuple(changed_numbers(document, defaults_document, value)))


def _yaml_finding(name: str, fault: YamlError) -> Finding:
    return Finding(file=name, place=fault.place, pointer="#", problem=fault.problem, fix=fault.fix)


def _validated(name: str, document: Document, value: Value, problems: list[FieldProblem]) -> JobFile | None:
    if not isinstance(value, dict):
        problems.append(("#", "a job must be a mapping", "write `name: …` and the other fields of the job"))
        return None
    try:
        job = JobDocument.model_validate(value)
    except ValidationError as error:
        # A value with an undefined variable is reported only once.
        reported = {pointer for pointer, _, _ in problems}
        problems += [problem for problem in from_validation(error, value) if problem[0] not in reported]
        return None
    return JobFile(
        file=name,
        place=document.places["#"],
        job=job,
        says_paused="paused" in value,
        lists_limits=isinstance(document.value, dict) and lists_limits(document.value),
        places=document.places,
    )


def warnings_of(jobs: Iterable[JobFile], now: datetime) -> Iterator[Finding]:
    """Yield warnings about probable mistakes, in the order of the files."""
    warnings_of_schedule = cache(partial(warnings_for, now=now))  # many jobs share a schedule
    for entry in jobs:
        of_schedule = warnings_of_schedule(entry.job.schedule) if entry.job.schedule else []
        warnings = [Problem(**warning.as_dict()) for warning in of_schedule]
        for warning in (*warnings, *job_warnings(entry.job.document()), *entry.number_warnings):
            yield Finding(
                file=entry.file,
                place=nearest(entry.places, warning.pointer),
                pointer=warning.pointer,
                problem=warning.detail,
                fix=warning.fix,
                warning=warning.code,
            )


def write(directory: Path, texts: Mapping[str, str], *, force: bool, lists_others: bool = True) -> None:
    """Write one file per job into a directory: all files, or none if one cannot be written.

    Raises Failure (2) if a changed file would be overwritten, or the directory cannot be created.
    """
    files = {f"{name}.tocsin.yaml": text for name, text in texts.items()}
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise usage(
            f"cannot create the directory {directory}: {error.strerror}", "use another directory"
        ) from None
    existing = {name: (directory / name).read_text() for name in files if (directory / name).exists()}
    changed = [name for name, text in existing.items() if text != files[name]]
    if changed and not force:
        more = f" (and {len(changed) - 1} more)" if len(changed) > 1 else ""
        raise usage(
            f"{directory / changed[0]} already exists with different content{more}",
            "add --force to overwrite the files",
        )
    with TemporaryDirectory(prefix=".", dir=directory) as temporary:
        for name, text in files.items():
            Path(temporary, name).write_text(text)
        for name in files:
            Path(temporary, name).replace(directory / name)
    other_files = sorted(path.name for path in directory.glob("*.tocsin.yaml") if path.name not in files)
    if other_files and lists_others:
        note(
            f"the directory contains other job files ({len(other_files)}), which `tocsin apply` would include: "
            f"{', '.join(other_files[:5])}"
        )
