"""Warnings about names in `after` and `notify` that neither the files nor the server know."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tocsin.model.references import missing_references
from tocsin_cli.files.findings import Finding, nearest
from tocsin_cli.files.jobfile import JobFile

CODES = ("upstream_missing", "channel_missing")
_MAX_COMPARED = 200  # names in the files up to which a correction is searched, for each missing name


def _names(entry: JobFile) -> tuple[Sequence[str], Sequence[str]]:
    """Return the channels and the upstream jobs of a job."""
    return entry.job.notify.to if entry.job.notify else (), entry.job.after.jobs if entry.job.after else ()


def outside_names(jobs: Sequence[JobFile]) -> list[str]:
    """Return the names that the jobs refer to and that none of them has."""
    names = {name for entry in jobs for group in _names(entry) for name in group}
    return sorted(names - {entry.name for entry in jobs})


def reference_warnings(
    jobs: Sequence[JobFile], on_server: Mapping[str, dict[str, Any]] | None
) -> Iterator[Finding]:
    """Yield a warning for each missing channel and upstream job; `on_server` is None without a server."""
    by_name = {entry.name: entry for entry in jobs}

    def document_of(name: str) -> dict[str, Any] | None:
        return by_name[name].job.document() if name in by_name else (on_server or {}).get(name)

    place = " in these files" if on_server is None else ""
    documents = list(by_name) if len(by_name) <= _MAX_COMPARED else []
    for entry in jobs:
        for problem in missing_references(*_names(entry), document_of, place, documents):
            yield Finding(
                file=entry.file,
                place=nearest(entry.places, problem.pointer),
                pointer=problem.pointer,
                problem=problem.detail,
                fix=problem.fix,
                warning=problem.code,
            )
