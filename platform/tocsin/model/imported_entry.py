"""Result of converting one entry of another scheduler to a job, for `tocsin import`."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from tocsin.model.job import JobDocument


class Result(StrEnum):
    """Result of importing one entry."""

    IMPORTED = "imported"
    CHANGED = "changed"
    SKIPPED = "skipped"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportedEntry:
    """Entry with its job, or with the reason why it has none."""

    entry: str
    result: Result
    detail: str = ""
    job: JobDocument | None = None
