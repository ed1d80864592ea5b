"""Test environment that takes the place of the server for all clients of the process."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any, Self

from tocsin.client import Client, substitute
from tocsin.testing.server import Server
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.simulator.flow import START
from tocsin.workflows.simulator.stand_ins import StandIns, by_name, span


class Environment:
    """Context manager in which every `Client` and `AsyncClient` starts its workflows in this process.

    `activities` and `now` are those of `tocsin.workflows.testing.start`. `workflows` and `activities` can also be
    the lists of a `Worker`. With `workflows`, a workflow or activity that is not listed raises OutsideError.
    A call that needs a real server raises NotImplementedError.
    """

    def __init__(
        self,
        *,
        workflows: Iterable[Workflow[..., Any]] = (),
        activities: StandIns | None = None,
        now: datetime = START,
    ) -> None:
        if now.tzinfo is None:
            raise ValueError(f"now={now!r} has no time zone: write datetime(…, tzinfo=UTC)")
        self._server = Server(now, by_name(activities or {}), Catalog(workflows))
        self._outer: list[substitute.Substitute | None] = []

    def __enter__(self) -> Self:
        self._outer.append(substitute.current)
        substitute.current = self._server
        return self

    def __exit__(self, *exception: object) -> None:
        substitute.current = self._outer.pop()
        if not self._outer:
            self._server.close()

    @cached_property
    def client(self) -> Client:
        """Client for the test itself. Outside of the `with` block it reaches no server."""
        return Client("http://test-environment.invalid", token="unused", patience=0)

    @property
    def now(self) -> datetime:
        """Time of all workflows."""
        return self._server.simulation.now

    @property
    def workflow_ids(self) -> list[str]:
        """IDs of the workflows that clients have started, oldest first."""
        self._server.send_outbox()
        return [run.workflow_id for run in self._server.simulation.runs if run.parent is None]

    def replace(self, activities: StandIns) -> None:
        """Replace activities and child workflows from now on. Raises ValueError for an unknown name."""
        self._server.stand_ins.update(by_name(activities))

    def advance(self, by: str | timedelta = timedelta(0)) -> None:
        """Execute all work that is due now or within this time: `advance("2d")`."""
        if (duration := span(by)) < timedelta(0):
            raise ValueError(f"time cannot go back by {-duration}: pass a positive duration")
        self._server.advance(duration)
