"""Cluster of processes on the loopback interface: servers, nodes, workers and the API, connected by relays.

Every tocsin process reaches every server through its own relay, so that a single pair can be disconnected. Logs are
written to the cluster's directory. All processes are children of this process and end with it.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import psycopg

from chaos.history import Fault
from chaos.servers import AUDIT, Postgres, Rabbits
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.relay import Relay
from tests.support.zookeeper import Ensemble
from tocsin.config.queues import DATABASE
from tocsin.store.schema.migrate import upgrade

MUTANTS = Path(__file__).with_name("mutants")
WORKER_SLOTS = 500  # few, so that one hanging target could fill them
# Leases are short, so that a seed takes minutes. The sweep for unclaimed runs keeps its five minutes, so that it
# cannot hide a lost message.
FAST = {
    "TOCSIN_RUN_LEASE": "4",
    "TOCSIN_HEARTBEAT_INTERVAL": "1",
    "TOCSIN_NODE_LEASE": "3",
    "TOCSIN_REAP_INTERVAL": "0.5",
    "TOCSIN_CONFIRM_TIMEOUT": "5",
    "TOCSIN_WORKER_SLOTS": str(WORKER_SLOTS),
}
_READY = {"beat": r"beat_ready", "worker": r"worker_ready", "api": r"api_ready url=(http://\S+)"}
_MODULE = {"beat": "beatshard", "worker": "tocsin_tasks"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """Number of processes of each kind; `zookeepers=1` selects the Postgres coordinator, and `rabbits=0` the database as the broker."""

    nodes: int = 3
    workers: int = 3
    databases: int = 2
    rabbits: int = 3
    zookeepers: int = 3
    short_leases: bool = True  # False: the default settings instead of FAST


@dataclass(slots=True)
class Member:
    """A tocsin process and its relays by server name: `pg0`, `mq1`, `zk2`."""

    role: str
    name: str
    env: dict[str, str]
    relays: dict[str, Relay]
    process: Process | None = None
    logs: list[str] = field(default_factory=list)

    def links(self, kind: str) -> list[Relay]:
        """Return the relays to all servers of a kind."""
        return [relay for name, relay in self.relays.items() if name.startswith(kind)]

    @property
    def alive(self) -> Process:
        assert self.process is not None
        return self.process


class Cluster:
    """Context manager that starts and stops all processes of a cluster."""

    def __init__(
        self,
        directory: Path,
        shape: Shape,
        *,
        mutant: str = "",
        crash: dict[str, str] | None = None,
        more: Callable[[str], dict[str, str]] = lambda _witness: {},
    ) -> None:
        """Configure the cluster; `more` maps the witness's URL to extra environment variables for all members."""
        self.directory, self.shape, self.mutant = directory, shape, mutant
        self._more = more
        self._crash = crash or {}  # member → the crash point at which its first process dies
        self.crashes: list[Fault] = []  # deaths at these points
        self._stack = ExitStack()
        self.members: dict[str, Member] = {}
        self.databases: list[Postgres] = []
        self.rabbits = Rabbits(directory, shape.rabbits)
        self.ensemble: Ensemble | None = None
        self.witness = Receiver(directory / "witness.jsonl")
        self.api_url = ""

    def __enter__(self) -> Self:
        try:
            self._start()
        except BaseException:
            self._stack.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members.values():
            self._keep_log(member)
        self._stack.close()

    def _start(self) -> None:
        self._stack.enter_context(self.witness)
        if self.shape.rabbits:
            self._stack.enter_context(self.rabbits)
        for number in range(self.shape.databases):
            database = Postgres(self.directory / f"postgres-{number}")
            self._stack.callback(database.stop)
            upgrade(database.url)
            with psycopg.connect(database.url) as conn:
                conn.execute(AUDIT)
            self.databases.append(database)
        if self.shape.zookeepers > 1:
            self.ensemble = self._stack.enter_context(Ensemble(self.directory / "zookeeper"))
        self.start(self.add("api", "api"))
        for number in range(self.shape.nodes):
            self.add("beat", f"beat{number}", zone=f"zone{number}")
        for number in range(self.shape.workers):
            self.add("worker", f"worker{number}")
        for member in self.members.values():
            if member.process is None:
                self.start(member, wait=False)
        for member in self.members.values():
            self.wait_ready(member)

    def add(self, role: str, name: str, zone: str = "") -> Member:
        """Add a member with its relays, without starting it."""
        relays = {f"pg{n}": Relay(d.port) for n, d in enumerate(self.databases)}
        relays |= {f"mq{n}": Relay(r.port) for n, r in enumerate(self.rabbits.nodes)}
        if self.ensemble is not None and role == "beat":
            relays |= {f"zk{n}": Relay(s.port) for n, s in enumerate(self.ensemble.servers)}
        for relay in relays.values():
            self._stack.enter_context(relay)
        member = Member(role, name, self._environment(relays, zone), relays)
        if name in self._crash:
            member.env["TOCSIN_CRASH_AT"] = self._crash[name]
        self.members[name] = member
        return member

    def start(self, member: Member, *, wait: bool = True) -> None:
        """Start or restart a member, keeping its relays."""
        self._keep_log(member)
        module = _MODULE.get(member.role)
        command = (
            [sys.executable, "-m", module]
            if module
            else [sys.executable, "-m", "tocsin_cli", "api", "--port", "0"]
        )
        timing = FAST if self.shape.short_leases else {}
        member.process = Process(command, env={**timing, **member.env}, name=member.name)
        if member.env.pop("TOCSIN_CRASH_AT", None):  # only this process crashes, not its replacement
            threading.Thread(target=self._record_crash, args=(member, member.process), daemon=True).start()
        self._stack.callback(member.process.stop, timeout=5)
        if wait:
            self.wait_ready(member)

    def _record_crash(self, member: Member, process: Process) -> None:
        if process.wait(timeout=3600) == -signal.SIGKILL:
            now = time.time()
            self.crashes.append(Fault(kind=f"kill-{member.role}", target=member.name, start=now, end=now))

    def wait_ready(self, member: Member) -> None:
        match = member.alive.wait_for_line(_READY[member.role], timeout=90)
        if member.role == "api":
            self.api_url = match[1]

    def of(self, role: str) -> list[Member]:
        """Return the members with a role."""
        return [member for member in self.members.values() if member.role == role]

    def _environment(self, relays: dict[str, Relay], zone: str) -> dict[str, str]:
        urls = [_at_port(d.url, relays[f"pg{n}"].port) for n, d in enumerate(self.databases)]
        size = 1024 // len(urls)
        ranges = [f"{n * size}-{(n + 1) * size - 1}={url}" for n, url in enumerate(urls)]
        brokers = [_at_port(r.url, relays[f"mq{n}"].port) for n, r in enumerate(self.rabbits.nodes)]
        env = {
            "TOCSIN_DATABASE_URL": urls[0] if len(urls) == 1 else ",".join(ranges),
            "TOCSIN_BROKER_URL": ";".join(brokers) or DATABASE,
            "TOCSIN_ZONE": zone,
            "TOCSIN_HTTP_ALLOW": "127.0.0.1",
            **self._more(self.witness.url),
        }
        if "zk0" in relays:
            hosts = ",".join(f"127.0.0.1:{relays[f'zk{n}'].port}" for n in range(self.shape.zookeepers))
            env["TOCSIN_COORDINATOR"] = f"zookeeper://{hosts}/chaos"
        if self.mutant:
            env["CHAOS_MUTANT"] = self.mutant
            env["PYTHONPATH"] = os.pathsep.join([str(MUTANTS), os.environ.get("PYTHONPATH", "")]).rstrip(
                os.pathsep
            )
        return env

    def _keep_log(self, member: Member) -> None:
        if member.process is not None:
            with (self.directory / f"{member.name}.log").open("a") as file:
                file.write(member.process.text() + "\n--- end of this process\n")
            member.logs.append(member.process.text())


def _at_port(url: str, port: int) -> str:
    """Return a loopback URL with its port replaced."""
    assert urlsplit(url).port is not None, url
    return re.sub(r"@127\.0\.0\.1:\d+", f"@127.0.0.1:{port}", url)


def found_in_logs(member: Member, pattern: str) -> list[str]:
    """Return the matches in the output of all the member's processes, or their group if the pattern has one."""
    texts = [*member.logs, member.process.text() if member.process else ""]
    return [match for text in texts for match in re.findall(pattern, text)]


def count_in_logs(member: Member, pattern: str) -> int:
    """Count the matches in the output of all the member's processes."""
    return len(found_in_logs(member, pattern))
