"""`tocsin serve` on an empty database: access, readiness, restarts, the drain, and a second server."""

from __future__ import annotations

import signal
import socket
import sys
from contextlib import ExitStack, suppress

import httpx
import psutil
import pytest

from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tocsin.security.egress import LOOPBACK

SHORT_LEASES = {"TOCSIN_RUN_LEASE": "6", "TOCSIN_HEARTBEAT_INTERVAL": "0.5"}


class Server:
    """Process of `tocsin serve`, with a client."""

    def __init__(self, stack, database_url, **env):
        port = reserve_port()
        env |= {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_HTTP_ALLOW": LOOPBACK, "TOCSIN_API_DRAIN": "0"}
        command = [sys.executable, "-m", "tocsin_cli", "serve", f"--port={port}"]
        self.process = stack.enter_context(Process(command, env=env, name="serve"))
        self.http = stack.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=PATIENCE))
        stack.callback(self.kill)

    def is_ready(self):
        assert self.process.running, self.process.text()
        with suppress(httpx.TransportError):
            return self.http.get("/readyz").is_success

    def part(self, command):
        (part,) = (
            child for child in psutil.Process(self.process.pid).children() if command in child.cmdline()
        )
        return part

    def start_run(self, name, url):
        self.http.post("/jobs", json={"name": name, "task": {"http": {"url": url}}}).raise_for_status()
        return self.http.post(f"/jobs/name:{name}/runs").json()["runId"]

    def ended(self, run):
        return eventually(lambda: (state := self.http.get(f"/runs/{run}").json())["finishedAt"] and state)

    def kill(self):
        if self.process.running:
            parts = psutil.Process(self.process.pid).children()
            self.process.kill()
            for part in parts:
                with suppress(psutil.NoSuchProcess):
                    part.kill()


@pytest.fixture
def serve(new_database):
    url = new_database(migrated=False)
    with ExitStack() as stack:
        yield url, lambda **env: Server(stack, url, **env)


def test_server_needs_only_a_database_restarts_its_worker_and_drains(serve, receiver):
    url, start = serve
    server = start()
    eventually(server.is_ready)
    assert server.http.get("/jobs").status_code == 401
    command = server.process.wait_for_line(r"token_missing: .*`tocsin (.*)`")[1]
    token = tocsin(*command.split(), TOCSIN_DATABASE_URL=url)[1].strip()
    server.http.headers["Authorization"] = f"Bearer {token}"

    worker = server.part("worker")
    worker.suspend()
    assert server.http.get("/readyz").json()["problems"] == ["worker-1: the process does not respond"]
    liveness = server.http.get("/livez")
    assert (liveness.status_code, liveness.text) == (503, "worker-1: the process does not respond\n")
    worker.kill()
    eventually(lambda: server.http.get("/livez").is_success)
    run = server.start_run("held", f"{receiver.url}/hold")
    receiver.wait_for()

    server.process.send_signal(signal.SIGTERM)
    server.process.wait_for_line("worker_draining runs=1")
    assert server.http.get("/readyz").status_code == 503
    assert server.http.get(f"/runs/{run}").json()["status"] == "running"
    receiver.release()
    assert server.process.wait() == 0
    assert "runs_aborted" not in server.process.text()


@pytest.mark.slow
def test_second_server_continues_the_runs_of_a_killed_one(serve, receiver):
    _, start = serve
    servers = [start(TOCSIN_AUTH="off", **SHORT_LEASES) for _ in range(2)]
    eventually(lambda: all(server.is_ready() for server in servers))
    run = servers[0].start_run("held", f"{receiver.url}/hold")
    receiver.wait_for()
    owner = servers[0].http.get(f"/runs/{run}").json()["attempts"][-1]["worker"]
    killed, survivor = sorted(servers, key=lambda server: f"-{server.part('worker').pid}-" not in owner)
    killed.kill()
    receiver.release()
    later = [survivor.start_run(f"job-{number}", f"{receiver.url}/ok") for number in range(10)]
    assert {survivor.ended(each)["status"] for each in (run, *later)} == {"succeeded"}


def test_unreachable_database_ends_the_start_with_its_cause():
    code, _, error = tocsin(
        "serve",
        f"--port={reserve_port()}",
        TOCSIN_DATABASE_URL=f"postgresql://127.0.0.1:{reserve_port()}/none",
    )
    assert (code != 0, "the database cannot be reached" in error, "Traceback" in error) == (True, True, False)


def test_port_in_use_ends_the_start_before_any_process_has_begun(database_url):
    with socket.create_server(("127.0.0.1", 0)) as other:
        code, _, error = tocsin("serve", f"--port={other.getsockname()[1]}", TOCSIN_DATABASE_URL=database_url)
    assert (code, "cannot listen" in error) == (2, True)
