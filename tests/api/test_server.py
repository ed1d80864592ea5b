"""The API as a process, and without its database."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from starlette.testclient import TestClient

from tests.support.api import TASK, Api, problem
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.shards import engine_for
from tocsin_api.app import create_app


@pytest.fixture
def process(database_url: str) -> Iterator[Process]:
    env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_BODY_LIMIT": "20000", "TOCSIN_API_DRAIN": "1"}
    # The server picks a free port and reports it: a port chosen in advance could be taken in the meantime.
    command = [sys.executable, "-m", "tocsin_cli", "api", "--port", "0"]
    with Process(command, env=env, name="api") as process:
        yield process
        assert process.terminate() == 0


@pytest.fixture
def server(process: Process) -> Iterator[httpx.Client]:
    address = process.wait_for_line(r"api_ready url=(http://\S+)")[1]
    with httpx.Client(base_url=address, timeout=PATIENCE) as client:
        yield client


def test_real_server_serves_jobs_and_runs(server: httpx.Client) -> None:
    assert server.get("/readyz").json() == {"status": "ok", "problems": []}
    answer = server.post("/v1/jobs", json={"name": "nightly", "task": TASK, "schedule": "@daily"})
    assert answer.status_code == 201
    assert answer.headers["date"]
    run = server.post("/jobs/name:nightly/runs")
    assert run.status_code == 202
    cancelled = server.post(f"/runs/{run.json()['runId']}/cancel").json()
    assert server.get(f"/runs/{cancelled['runId']}?waitSec=20").json()["status"] == "cancelled"
    assert server.get(f"/runs/{run.json()['runId']}?waitSec=0.2").status_code == 200


@pytest.mark.slow
def test_real_server_refuses_a_long_stream(server: httpx.Client) -> None:
    chunks = (b" " * 1000 for _ in range(100))
    answer = server.post("/jobs", content=chunks, headers={"content-type": "application/json"})
    problem(answer, 413, "payload_too_large")
    assert server.get("/healthz").status_code == 200


@pytest.mark.slow
def test_wait_ends_without_the_run(server: httpx.Client) -> None:
    server.post("/jobs", json={"name": "nightly", "task": TASK})
    run = server.post("/jobs/name:nightly/runs").json()
    answer = server.get(f"/runs/{run['runId']}?waitSec=0.3")
    assert answer.json()["status"] == "scheduled"
    problem(server.get(f"/runs/{run['runId']}?waitSec=31"), 422, "validation", "?waitSec")


@pytest.mark.slow
def test_server_responds_to_open_requests_before_it_stops(server: httpx.Client, process: Process) -> None:
    server.post("/jobs", json={"name": "nightly", "task": TASK})
    run = server.post("/jobs/name:nightly/runs").json()
    with ThreadPoolExecutor(2) as pool:
        waiting = pool.submit(server.get, f"/runs/{run['runId']}?waitSec=25")
        following = pool.submit(server.get, f"/runs/{run['runId']}/events")
        process.send_signal(signal.SIGTERM)
        while (ready := server.get("/readyz")).status_code == 200:
            pass
        assert ready.json()["problems"] == ["the process is shutting down"]
        assert server.get("/jobs/name:nightly").status_code == 200
        began = monotonic()
        assert waiting.result().json()["status"] == "scheduled"
        assert following.result().status_code == 200
        assert monotonic() - began < 20, "nobody waits to the end of the request"
    assert process.wait() == 0  # a second signal could reach it while the interpreter exits


def test_missing_database_is_reported(new_database: Callable[..., str]) -> None:
    empty = new_database(migrated=False)
    away = "postgresql://127.0.0.1:1/nowhere"
    with TestClient(create_app(Settings(database_url=f"0-511={empty},512-1023={away}"))) as http:
        assert http.get("/healthz").status_code == 200
        ready = http.get("/readyz")
        assert ready.status_code == 503
        problems = ready.json()["problems"]
        assert len(problems) == 2
        assert "tocsin db upgrade" in problems[0]
        assert "cannot be reached" in problems[1]
        for n in range(4):  # names in both shards
            answer = http.post("/jobs", json={"name": f"job-{n}", "task": TASK})
            problem(answer, 503, "shard_unavailable")
            assert answer.headers["retry-after"] == "2"
        problem(http.get("/jobs"), 503, "shard_unavailable")
        assert http.post("/schedules/preview", json={"schedule": "@daily"}).status_code == 200
    for url in (empty, away):
        engine_for(url).dispose()


@pytest.mark.parametrize(("state", "words"), [("53100", "no space left"), ("25006", "read-only")])
def test_unwritable_database_is_not_reported_as_unreachable(api: Api, state: str, words: str) -> None:
    api.db.execute(
        "CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
        f" RAISE EXCEPTION 'it is {words} here' USING ERRCODE = '{state}'; END $$;"
        "CREATE TRIGGER no_room BEFORE INSERT ON jobs EXECUTE FUNCTION no_room()"
    )
    body = problem(api.http.post("/jobs", json={"name": "n", "task": TASK}), 503, "shard_unavailable")
    assert f"cannot write: it is {words} here" in body["detail"]
    assert api.http.get("/jobs").status_code == 200, "reading goes on"
