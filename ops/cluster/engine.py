"""Container management for the tests of compose.yaml: start, wait, inject faults, inspect and tear down.

All operations use the `docker` command and Compose (the plugin if installed, otherwise the 1.29 command) under a
unique project name. Published ports are chosen from the free ones, unless API_PORT and similar variables set them.
`down` removes containers, volumes and networks; `left` lists any that remain.

Limitation: the free ports are chosen before they are bound.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_PORTS = (
    "API_PORT", "FLOWER_PORT", "POSTGRES_PORT", "RABBITMQ_PORT", "RABBITMQ_UI_PORT", "REDIS_PORT", "ZOOKEEPER_PORT",
)  # fmt: skip
_START_SECONDS = 600.0
_LOOK_SECONDS = 1.0


class ClusterError(Exception):
    """Failure of a cluster operation or check, described in the message."""


def docker(*arguments: str, check: bool = True) -> str:
    """Run a docker command and return its stdout. Raises ClusterError with its output."""
    result = subprocess.run(["docker", *arguments], capture_output=True, text=True, check=False)
    if check and result.returncode != 0:
        raise ClusterError(
            f"docker {' '.join(arguments[:3])}: {(result.stdout + result.stderr).strip()[-2000:]}"
        )
    return result.stdout


def compose_command() -> list[str]:
    """Return the command for Compose 2 if the plugin is installed, otherwise docker-compose."""
    result = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
    return ["docker", "compose"] if result.returncode == 0 else ["docker-compose"]


def _free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [int(s.getsockname()[1]) for s in sockets]
    for listener in sockets:
        listener.close()
    return ports


class Cluster:
    """Compose cluster; a context manager that tears it down on exit.

    `official`: use the official images instead of those of ops/offline. `variables` are those of compose.yaml.
    """

    def __init__(self, *overlays: str, official: bool, **variables: str) -> None:
        self.project = f"tocsin-test-{os.getpid()}"
        free_ports = zip(_PORTS, _free_ports(len(_PORTS)), strict=True)
        self.ports = {name: int(os.environ.get(name) or port) for name, port in free_ports}
        self._is_official = official
        self._environment = {
            **os.environ,
            **{name: str(port) for name, port in self.ports.items()},
            **variables,
        }
        if (engine := os.environ.get("DOCKER_HOST", "")).startswith("unix://"):
            self._environment["DOCKER_SOCKET"] = engine.removeprefix("unix://")
        self._compose = [*compose_command(), "--project-name", self.project]
        self._compose += ["--env-file", os.devnull if official else "ops/offline/images.env"]
        for file in ("compose.yaml", *overlays):
            self._compose += ["--file", file]

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            for service, state in self.unwell().items() if kind else ():
                print(f"--- {service} ({state})\n{self.logs(service)}", flush=True)
        finally:
            self.down()

    @property
    def api(self) -> str:
        """Return the URL of the API."""
        return f"http://127.0.0.1:{self.ports['API_PORT']}"

    def compose(self, *arguments: str) -> str:
        """Run a Compose command and return its stdout. Raises ClusterError."""
        result = subprocess.run(
            [*self._compose, *arguments],
            env=self._environment,
            capture_output=True,
            text=True,
            cwd=ROOT,
            check=False,
        )
        if result.returncode != 0:
            raise ClusterError(f"compose {arguments[0]}: {result.stderr.strip()[-3000:]}")
        return result.stdout

    def up(self) -> None:
        """Build the images, start all services, wait until they are healthy, and print the durations."""
        started_at = time.monotonic()
        if (
            not self._is_official
            and subprocess.run([ROOT / "ops/offline/images.sh", "servers"], check=False).returncode
        ):
            raise ClusterError("the images of the servers were not built")
        self.compose("build")
        built_at = time.monotonic()
        self.compose("up", "--detach")
        self.wait_healthy(_START_SECONDS)
        print(f"images built in {built_at - started_at:.0f} s", end="; ")
        print(f"{len(self.states())} services healthy after {time.monotonic() - built_at:.0f} s", flush=True)

    def states(self) -> dict[str, str]:
        """Return each service's health, or its status if it has no health check."""
        ids = docker("ps", "--all", "--quiet", "--filter", self._label).split()
        if not ids:
            return {}
        states = {}
        for container in json.loads(docker("inspect", *ids)):
            state = container["State"]
            health = state.get("Health", {}).get("Status")
            exited = f"exited {state['ExitCode']}"
            service = container["Config"]["Labels"]["com.docker.compose.service"]
            states[service] = exited if state["Status"] == "exited" else (health or state["Status"])
        return states

    def wait_healthy(self, timeout: float) -> float:
        """Wait until every service is healthy; return the seconds taken. Raises ClusterError."""
        return wait(timeout, lambda: not self.unwell(), lambda: f"not healthy: {self.unwell()}")

    def unwell(self) -> dict[str, str]:
        """Return the services that are not healthy."""
        states = self.states() or {"all": "missing"}
        return {name: state for name, state in states.items() if state != "healthy"}

    def container(self, service: str) -> str:
        """Return the ID of a service's container."""
        filters = ("--filter", self._label, "--filter", f"label=com.docker.compose.service={service}")
        return docker("ps", "--all", "--quiet", *filters).strip()

    def execute(self, service: str, *command: str) -> str:
        """Run a command in a service's container and return its stdout."""
        return docker("exec", self.container(service), *command)

    def logs(self, service: str, lines: int = 40) -> str:
        """Return the last lines of a service's log."""
        result = subprocess.run(
            ["docker", "logs", "--tail", str(lines), self.container(service)],
            capture_output=True,
            text=True,
            check=False,
        )
        return result.stdout + result.stderr

    def down(self) -> None:
        """Remove containers, volumes and networks."""
        self.compose("down", "--volumes", "--remove-orphans", "--timeout", "10")

    def left(self) -> list[str]:
        """List the cluster's remaining containers, volumes and networks."""
        commands = [("ps", "--all"), ("volume", "ls"), ("network", "ls")]
        return [
            line
            for command in commands
            for line in docker(*command, "--quiet", "--filter", self._label).split()
        ]

    @property
    def _label(self) -> str:
        return f"label=com.docker.compose.project={self.project}"


def wait(timeout: float, done: Callable[[], bool], complaint: Callable[[], str]) -> float:
    """Wait until `done()` is true and return the seconds taken. Raises ClusterError with `complaint()` on timeout."""
    begun = time.monotonic()
    while not done():
        if time.monotonic() - begun > timeout:
            raise ClusterError(f"after {timeout:.0f} s: {complaint()}")
        time.sleep(_LOOK_SECONDS)
    return time.monotonic() - begun
