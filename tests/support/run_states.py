"""SQL for the status of a run, with the columns that the constraints of `runs` tie to it."""

from __future__ import annotations

from tocsin.model.status import FINAL

STATE_COLUMNS = "status, finished_at, lease_token"


def state_values(status: str) -> str:
    """Return the values of STATE_COLUMNS."""
    finished_at = "clock_timestamp()" if status in FINAL else "NULL"
    return f"'{status}', {finished_at}, {'gen_random_uuid()' if status == 'running' else 'NULL'}"


def set_status(status: str) -> str:
    """Return the beginning of an UPDATE that gives runs this status."""
    return f"UPDATE runs SET ({STATE_COLUMNS}) = ({state_values(status)})"
