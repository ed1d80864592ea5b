"""Shell completion of values."""

from __future__ import annotations

from collections.abc import Iterable

import typer

from tocsin_cli.failures import Failure

_TIMEOUT_SECONDS = 2.0
_MAX_NAMES = 100


def job_names(context: typer.Context, incomplete: str) -> list[str]:
    """Return the names of the jobs that begin with a text; none if the server does not respond quickly."""
    from tocsin_cli.client import Client

    server = context.params.get("server")
    team = context.params.get("team")
    profile = context.find_root().params.get("profile")
    try:
        with Client(server, timeout=_TIMEOUT_SECONDS, profile=profile, team=team) as client:
            return sorted(job["name"] for job in client.items("/jobs", _MAX_NAMES, name=f"{incomplete}*"))
    except Failure:
        return []


def statuses(incomplete: str) -> list[str]:
    """Complete the last of the statuses in a list with commas."""
    from tocsin.model.status import RunStatus

    return _last_item(incomplete, RunStatus)


def reasons(incomplete: str) -> list[str]:
    """Complete the last of the reasons in a list with commas."""
    from tocsin.model.status import Reason

    return _last_item(incomplete, Reason)


def _last_item(incomplete: str, values: Iterable[str]) -> list[str]:
    earlier, comma, _ = incomplete.rpartition(",")
    return [f"{earlier}{comma}{value}" for value in values if value not in earlier.split(",")]
