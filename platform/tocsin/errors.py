"""Errors that tocsin raises on purpose. Retry, skip and cancel are values, not exceptions.

Every error that a user can cause has a stable `code`, the `pointer` to the field (a JSON pointer fragment such as
`#/schedule/cron`) and a `fix`: one imperative sentence that says what to change.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Error in an input."""

    pointer: str
    code: str
    detail: str
    fix: str

    def __str__(self) -> str:
        return f"{self.pointer}: {self.detail}; {self.fix}"

    def as_dict(self) -> dict[str, str]:
        """Return the form that the API and the command line output for programs."""
        return {"pointer": self.pointer, "code": self.code, "detail": self.detail, "fix": self.fix}


class TocsinError(Exception):
    """Base class of all errors that tocsin raises on purpose."""

    code = "error"


class ScheduleError(TocsinError, ValueError):
    """Schedule that is not valid. `field` is the part with the error: `hour`, `timeZone`, `cron`, `every`."""

    def __init__(self, *, code: str, field: str, detail: str, fix: str) -> None:
        super().__init__(f"{field}: {detail}; {fix}")
        self.code = code
        self.field = field
        self.detail = detail
        self.fix = fix


class JsonError(TocsinError):
    """Request body that is not valid JSON, or has a value that cannot be stored."""

    code = "invalid_json"

    def __init__(self, detail: str, *, fix: str | None = None) -> None:
        super().__init__(detail)
        self.fix = fix


class ConflictError(TocsinError):
    """Request that the current state does not allow (name taken, illegal status change)."""

    code = "conflict"

    def __init__(
        self, detail: str, *, code: str = "conflict", fix: str = "read the current state and try again"
    ) -> None:
        super().__init__(detail)
        self.code = code
        self.fix = fix


class NotFoundError(TocsinError):
    """Job, run or resource that does not exist."""

    code = "not_found"


class GoneError(TocsinError):
    """Resource that existed and is past its retention."""

    code = "gone"


class StaleVersionError(TocsinError):
    """Version in `If-Match` that is not the current one; `current` is the stored version."""

    code = "stale_version"

    def __init__(self, current: int, detail: str = "") -> None:
        super().__init__(detail or f"the job has version {current}")
        self.current = current


class InvalidError(TocsinError):
    """Input with one or more problems; nothing was written."""

    code = "validation"

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__("; ".join(str(p) for p in problems))
        self.problems = problems


class WorkerError(TocsinError):
    """Failure of a `Worker` to start or to continue."""


class ShardUnavailableError(TocsinError):
    """Postgres shard of the requested partition that cannot be reached."""

    code = "shard_unavailable"
