"""Creation or adoption of a run's container. Runs in a thread of the engine.

The container is named after the run. If several workers try on one engine, one of them creates the container and the
others find it:
- running: adopted. The worker that started it is dead, or has lost its lease and will notice.
- ended: adopted as it is. Its end has not been recorded, since a container is removed before its outcome is stored.
- created but never started: removed and created again. The worker that was about to start it gets an error.
- created by a later attempt: this attempt has lost its lease.

Before each step that changes something the lease is checked (`mine`), so a worker that was suspended for longer than
its lease changes nothing when it continues.

Weakness: a worker may be suspended between the check and the step. The container of an ended run can then start; the
janitor removes it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from docker import APIClient
from docker.errors import APIError, NotFound

from tocsin.errors import TocsinError
from tocsin_tasks.containers.engine import RefusedError
from tocsin_tasks.containers.spec import attempt_of

TRIES = 100
AGAIN_SECONDS = 0.1  # between two checks of a container that is being removed
NAME_TAKEN = 409


class LostError(TocsinError):
    """Error: the attempt no longer holds the lease."""

    code = "lease_lost"


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedContainer:
    """Container of a run. `started_at` is the engine's own text, or empty if unknown."""

    id: str
    attempt: int  # attempt that created the container
    adopted: bool = False
    started_at: str = ""


def place(
    client: APIClient,
    attempt: int,
    config: dict[str, Any],
    has_lease: Callable[[], bool],
    ready: Callable[[str], AbstractContextManager[None]],
) -> PlacedContainer:
    """Return the run's container after starting it inside `ready`, which prepares its files.

    Raises LostError, RefusedError and the SDK's errors.
    """
    for _ in range(TRIES):
        check(has_lease)
        try:
            container = client.create_container(**config)["Id"]
        except APIError as error:
            if error.status_code != NAME_TAKEN:
                raise
        else:
            return _start(client, container, attempt, has_lease, ready)
        adopted = adopt(client, attempt, config["name"], has_lease)
        if adopted is not None:
            return adopted
        threading.Event().wait(AGAIN_SECONDS)
    raise RefusedError(NAME_TAKEN, "the container of an earlier attempt is still being removed")


def adopt(
    client: APIClient, attempt: int, name: str, has_lease: Callable[[], bool]
) -> PlacedContainer | None:
    """Return the container of this name if any attempt has started it, otherwise None."""
    try:
        container = client.inspect_container(name)
    except NotFound:
        return None
    if attempt_of(container["Config"].get("Labels") or {}) > attempt:
        raise LostError("a later attempt already has a container")
    state = container["State"]
    if state["Status"] == "created":
        check(has_lease)
        _remove(client, container["Id"])
        return None
    if state["Status"] == "removing" or state.get("Dead"):
        return None
    return PlacedContainer(
        id=container["Id"],
        attempt=attempt_of(container["Config"].get("Labels") or {}),
        adopted=True,
        started_at=state.get("StartedAt") or "",
    )


def check(has_lease: Callable[[], bool]) -> None:
    """Raise LostError if the attempt no longer holds the lease."""
    if not has_lease():
        raise LostError("the lease has expired")


def _start(
    client: APIClient,
    container: str,
    attempt: int,
    has_lease: Callable[[], bool],
    ready: Callable[[str], AbstractContextManager[None]],
) -> PlacedContainer:
    check(has_lease)
    try:
        with ready(container):
            check(has_lease)
            client.start(container)
    except NotFound as error:
        if "No such container" in str(error.explanation):
            raise LostError("another attempt has replaced the container") from None
        _remove(client, container)
        raise
    except APIError, RefusedError:
        _remove(client, container)
        raise
    return PlacedContainer(id=container, attempt=attempt)


def _remove(client: APIClient, container: str) -> None:
    """Remove a container that does not run; one that another worker has started stays."""
    try:
        client.remove_container(container, v=True)
    except APIError as error:
        if error.status_code not in (404, 409):
            raise
