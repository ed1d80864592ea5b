"""The API limits concurrent requests, and one caller cannot use up the whole limit."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Event, Thread
from typing import Any

import httpx
import pytest
from starlette.testclient import TestClient

from tests.support.api import problem
from tocsin.config.settings import Settings
from tocsin_api import dispatch
from tocsin_api.app import create_app
from tocsin_api.http.responses import ApiResponse
from tocsin_api.operations import OPERATIONS
from tocsin_api.routes import health as health_routes


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> Iterator[Event]:
    """Block health requests until the returned event is set."""
    go = Event()

    def health(_: Any) -> ApiResponse:
        go.wait(60)
        return health_routes.health(_)

    (operation,) = [candidate for candidate in OPERATIONS if candidate.name == "health"]
    object.__setattr__(operation, "handler", health)
    yield go
    go.set()
    object.__setattr__(operation, "handler", health_routes.health)


def test_caller_has_half_of_the_room(database_url: str, held: Event, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "WAITING", 4)
    monkeypatch.setattr(dispatch, "THREADS", 2)
    busy = {"authorization": "Bearer busy"}
    with TestClient(create_app(Settings(database_url=database_url))) as http:
        answers: list[httpx.Response] = []
        threads = [
            Thread(target=lambda: answers.append(http.get("/healthz", headers=busy)), daemon=True)
            for _ in range(3)
        ]
        for thread in threads:
            thread.start()
        while dispatch._active_requests["Bearer busy"] < 3:
            pass
        problem(http.get("/healthz", headers=busy), 503, "overloaded")
        other = Thread(
            target=lambda: answers.append(http.get("/healthz", headers={"authorization": "Bearer b"}))
        )
        other.start()
        while not dispatch._active_requests["Bearer b"]:
            pass
        held.set()
        for thread in (*threads, other):
            thread.join(60)
        assert [answer.status_code for answer in answers] == [200] * 4
    assert not +dispatch._active_requests
