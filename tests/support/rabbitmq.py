"""Private RabbitMQ nodes on loopback, each with its own name, ports, directories, cookie and epmd.

`start()` runs the server in the foreground (the script replaces itself with the Erlang VM, so the pid is the
node's) and waits for the line that reports a complete startup. epmd runs as a separate child on a private loopback
port and stops with the node, so none is left behind and the system's epmd is not used. The system's configuration
and cookie are not read. Any user can run a node, including root. The nodes of a cluster share a cookie and an epmd;
they find each other by a list of names.

Limitation (each case seen once, with RabbitMQ 3.10): when a node was killed right after a quorum queue's
declaration and a confirmed publish, the queue returned 541 INTERNAL_ERROR after a minute once the node was back.
When the node was killed six seconds later, the queue kept its message. The cause was not investigated. Declare
quorum queues before the load, not just before the kill.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import RABBITMQ

BrokerFactory = Callable[[], AbstractContextManager[str]]  # yields the URL of an empty broker
_START_SECONDS = PATIENCE
_CTL_SECONDS = PATIENCE
_SET_PERMISSIONS = "rabbit_auth_backend_internal:set_permissions"


def _call(function: str, *texts: str) -> str:
    """Return the call of an Erlang function that takes binaries, and the acting user as its last argument."""
    arguments = ", ".join(f"<<{json.dumps(text)}>>" for text in (*texts, "test"))
    return f"{function}({arguments})"


class Epmd:
    """Erlang's port mapper for some nodes, on a port of its own, bound to loopback."""

    def __init__(self) -> None:
        self.port = reserve_port()
        self._process: Process | None = None

    def environment(self) -> dict[str, str]:
        """Return the environment variables that nodes and tools need to find this epmd."""
        return {"ERL_EPMD_PORT": str(self.port), "ERL_EPMD_ADDRESS": "127.0.0.1"}

    def start(self) -> None:
        """Start epmd unless it is running."""
        if self._process is None:
            command = [str(RABBITMQ.program("epmd")), "-port", str(self.port), "-address", "127.0.0.1"]
            self._process = Process(command, env=self.environment(), name="epmd")

    def stop(self) -> None:
        """Stop epmd."""
        if self._process is not None:
            self._process.stop(timeout=30.0)
        self._process = None


class RabbitNode:
    """RabbitMQ node; its data survives `stop`, `kill` and `start` until the directory is removed."""

    def __init__(
        self,
        directory: Path,
        *,
        config: Sequence[str] = (),
        advanced: str = "[].",
        cookie: str | None = None,
        epmd: Epmd | None = None,
    ) -> None:
        """Configure the node with lines of rabbitmq.conf (`config`) and advanced.config (`advanced`).

        The nodes of a cluster share `cookie` and `epmd`.
        """
        self._server, self._erl_call = RABBITMQ.program(), RABBITMQ.program("erl_call")
        self.directory = directory
        self.config = list(config)
        self.name = f"tocsin-{secrets.token_hex(4)}@localhost"
        self.port = reserve_port()
        self._advanced = advanced
        self._cookie = cookie or secrets.token_hex(16)
        self._own_epmd = epmd is None
        self._epmd = epmd or Epmd()
        self._dist_port = reserve_port()
        self._process: Process | None = None

    @property
    def url(self) -> str:
        """Return the URL of the default virtual host."""
        return self.url_of("/")

    def url_of(self, vhost: str) -> str:
        """Return the URL of a virtual host."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}/{vhost}"

    @property
    def process(self) -> Process:
        """Return the node's process, for signals and output."""
        assert self._process is not None, "the node is not started"
        return self._process

    def start(self) -> Self:
        """Start the node and wait until it accepts connections."""
        self.launch()
        return self.wait()

    def wait(self) -> Self:
        """Wait until the node that was launched accepts connections."""
        self.process.wait_for_line("Server startup complete", timeout=_START_SECONDS)
        return self

    def launch(self) -> None:
        """Start the node without waiting for it."""
        self._write_files()
        self._epmd.start()
        self._process = Process([self._server], env=self._environment(), cwd=self.directory, name=self.name)

    def stop(self) -> None:
        """Stop the node in an orderly way, then its epmd."""
        if self._process is not None:
            self._process.stop(timeout=30.0)
        self._process = None
        if self._own_epmd:
            self._epmd.stop()

    def kill(self) -> None:
        """Kill the node with SIGKILL; `start` restarts it with its stored data."""
        self.process.kill()

    def restart(self) -> None:
        """Stop in an orderly way and start again, same name, port and data."""
        self.process.terminate()
        self.start()

    def ctl(self, *arguments: str) -> str:
        """Run rabbitmqctl on this node; about a second a call."""
        result = subprocess.run(
            [RABBITMQ.program("rabbitmqctl"), "--quiet", "--node", self.name, *arguments],
            env={**os.environ, **self._environment()},
            capture_output=True,
            text=True,
            timeout=_CTL_SECONDS,
            check=False,
        )
        assert result.returncode == 0, f"rabbitmqctl {arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def add_vhost(self, name: str) -> str:
        """Make a virtual host that `guest` may use, in a few milliseconds, and return its URL."""
        grant = _call(_SET_PERMISSIONS, "guest", name, ".*", ".*", ".*")
        self._evaluate(f"ok = {_call('rabbit_vhost:add', name)}, {grant}")
        return self.url_of(name)

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host with its queues and connections."""
        self._evaluate(_call("rabbit_vhost:delete", name))

    @contextmanager
    def vhost(self) -> Iterator[str]:
        """Yield the URL of a new virtual host, and delete it afterwards."""
        name = f"test-{secrets.token_hex(6)}"
        try:
            yield self.add_vhost(name)
        finally:
            self.delete_vhost(name)

    def add_user(self, name: str, password: str) -> None:
        """Create a user without any permission."""
        self._evaluate(_call("rabbit_auth_backend_internal:add_user", name, password))

    def delete_user(self, name: str) -> None:
        """Delete a user."""
        self._evaluate(_call("rabbit_auth_backend_internal:delete_user", name))

    def set_permissions(self, vhost: str, user: str, configure: str, write: str, read: str) -> None:
        """Set the patterns of the names that a user may configure, write and read."""
        self._evaluate(_call(_SET_PERMISSIONS, user, vhost, configure, write, read))

    @contextmanager
    def memory_alarm(self) -> Iterator[None]:
        """Block publishers with a memory alarm."""
        self._set_watermark(0.0001)
        try:
            yield
        finally:
            self._set_watermark(0.4)

    def close_connections(self) -> None:
        """Close the connections of all clients."""
        self._evaluate('rabbit_networking:close_all_connections("test"), ok')

    def _set_watermark(self, share: float) -> None:
        # The second call returns when the alarm has been raised or cleared.
        self._evaluate(
            f"vm_memory_monitor:set_vm_memory_high_watermark({share}), rabbit_alarm:get_alarms(), ok"
        )

    def _evaluate(self, expression: str) -> None:
        """Evaluate Erlang in the node; much faster than rabbitmqctl, which starts a virtual machine.

        A busy machine may refuse the connection for a moment; nothing has been evaluated then.
        """
        deadline = time.monotonic() + _CTL_SECONDS
        while True:
            result = subprocess.run(
                [self._erl_call, "-sname", self.name, "-c", self._cookie, "-e"],
                env={**os.environ, **self._environment()},
                input=f"{expression}.\n",
                capture_output=True,
                text=True,
                timeout=_CTL_SECONDS,
                check=False,
            )
            refused = "failed to connect" in result.stdout + result.stderr
            if not refused or time.monotonic() > deadline:
                break
        assert result.stdout.strip() == "{ok, ok}", f"{expression}: {result.stdout}{result.stderr}"

    def remove(self) -> None:
        """Kill the node and delete its data."""
        if self._process is not None:
            self._process.kill()
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.remove()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.remove()

    def _write_files(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        lines = [
            f"listeners.tcp.1 = 127.0.0.1:{self.port}",
            "log.console = true",
            "log.console.level = info",
            "log.file = false",
            "disk_free_limit.absolute = 50MB",
            *self.config,
        ]
        (self.directory / "rabbitmq.conf").write_text("\n".join(lines) + "\n")
        (self.directory / "enabled_plugins").write_text("[].\n")
        (self.directory / "env.conf").write_text("")
        (self.directory / "advanced.config").write_text(self._advanced + "\n")
        cookie = self.directory / ".erlang.cookie"
        if not cookie.exists():
            cookie.write_text(self._cookie)
            cookie.chmod(0o400)

    def _environment(self) -> dict[str, str]:
        place = self.directory
        return {
            "HOME": str(place),
            **self._epmd.environment(),
            "RUNNING_UNDER_SYSTEMD": "true",  # makes the start script replace itself with the VM
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._dist_port),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONF_ENV_FILE": str(place / "env.conf"),
            "RABBITMQ_CONFIG_FILE": str(place / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(place / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(place / "enabled_plugins"),
            "RABBITMQ_MNESIA_BASE": str(place / "mnesia"),
            "RABBITMQ_LOG_BASE": str(place / "log"),
            "RABBITMQ_GENERATED_CONFIG_DIR": str(place / "generated"),
            "RABBITMQ_PID_FILE": str(place / "node.pid"),
        }


class RabbitCluster:
    """Cluster of RabbitMQ nodes; every queue has a member on each of the first three."""

    def __init__(self, directory: Path, size: int = 3) -> None:
        self._epmd = Epmd()
        cookie = secrets.token_hex(16)
        self.nodes = [
            RabbitNode(directory / f"rabbit-{n}", cookie=cookie, epmd=self._epmd) for n in range(1, size + 1)
        ]
        finding = ["cluster_formation.peer_discovery_backend = classic_config"]
        finding += [
            f"cluster_formation.classic_config.nodes.{n} = {node.name}"
            for n, node in enumerate(self.nodes, start=1)
        ]
        for node in self.nodes:
            node.config += finding

    def node_at(self, text: str) -> RabbitNode:
        """Return the node whose port appears in the text, such as a log line."""
        (matching_node,) = [node for node in self.nodes if f":{node.port}/" in text]
        return matching_node

    def start(self) -> Self:
        """Start the nodes: the first founds the cluster, the others join."""
        first, *joining_nodes = self.nodes
        first.start()
        for node in joining_nodes:
            node.launch()
        for node in joining_nodes:
            node.wait()
        return self

    def heal(self) -> None:
        """Bring every node back that was stopped, killed or paused."""
        for node in self.nodes:
            node.process.resume()
        down = [node for node in self.nodes if not node.process.running]
        for node in down:
            node.launch()
        for node in down:
            node.wait()

    def remove(self) -> None:
        """Stop the nodes and delete their data."""
        for node in self.nodes:
            node.remove()
        self._epmd.stop()

    def urls_of(self, vhost: str) -> str:
        """Return the URLs of this virtual host on all nodes, in the format of `TOCSIN_BROKER_URL`."""
        return ";".join(node.url_of(vhost) for node in self.nodes)

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.remove()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.remove()
