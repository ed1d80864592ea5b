"""Warnings about the jobs that `after` and `notify` name. They are no errors: files may arrive in any order. Pure."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from tocsin.errors import Problem


def missing_references(
    channels: Sequence[str],
    upstream: Sequence[str],
    document_of: Callable[[str], Mapping[str, Any] | None],
    place: str = "",
    known: Collection[str] = (),
) -> Iterator[Problem]:
    """Yield a warning for each channel or upstream job that is missing.

    `place` names where it was looked for, and `known` are the names that it may be a misspelling of.
    """
    for name in channels:
        document = document_of(name)
        if "notice" not in (document or {}).get("task", ()):
            yield Problem(
                pointer="#/notify/to",
                code="channel_missing",
                detail=f"there is no channel {name!r}{place}, so no message is sent to it",
                fix=f"name a channel: {name} is a job with another task"
                if document
                else _correction(name, known) or f"create the job {name} with the task `notice`",
            )
    for name in upstream:
        document = document_of(name)
        if not (document and document.get("schedule")):
            fault = f"{name} has no schedule" if document else f"there is no job {name!r}{place}"
            yield Problem(
                pointer="#/after/jobs",
                code="upstream_missing",
                detail=f"{fault}, so each run waits for it and is then skipped",
                fix=(None if document else _correction(name, known))
                or f"{'schedule' if document else 'create'} the job {name}, or remove it from after",
            )


def _correction(name: str, known: Collection[str]) -> str | None:
    similar = difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.8)
    return f"write {similar[0]}, or create the job {name}" if similar else None
