"""Private ZooKeeper servers on the loopback interface: standalone, or an ensemble of three.

Each server is a Java process with its own ports, directories and log on stdout; `start` waits for the log line that
reports readiness. tickTime is 500 ms, so that sessions of 1 s and more are granted. Data survives `kill` and
`start` until the directory is removed. The system's configuration is not read.
"""

from __future__ import annotations

import re
import socket
import zipfile
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import JAVA, ZOOKEEPER

_MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
_JAVA = ("-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
# A non-default algorithm ensures that no code depends on the default.
_DIGEST = "-Dzookeeper.DigestAuthenticationProvider.digestAlg=SHA3-256"
_LOGGING = "-Dorg.slf4j.simpleLogger.logFile=System.out"
_ALONE = r"ZKAuditProvider"
_IN_ENSEMBLE = r"Peer state changed: (leading|following) - broadcast"
_START_SECONDS = PATIENCE
_SETTINGS = """
tickTime=500
initLimit=20
syncLimit=4
maxSessionTimeout=60000
maxClientCnxns=0
admin.enableServer=false
4lw.commands.whitelist=srvr,mntr
"""


def _class_path() -> str:
    """Return the server's archives. Its manifest has absolute paths, which do not lead to unpacked packages."""
    server, logger = map(ZOOKEEPER.file, ZOOKEEPER.files)
    manifest = zipfile.Path(server, "META-INF/MANIFEST.MF").read_text().replace("\n ", "")
    libraries = map(server.with_name, re.findall(r"[\w.-]+\.jar", manifest))
    return ":".join(map(str, (server, logger, *libraries)))


class ZooKeeperServer:
    """ZooKeeper server; `members` contains the server lines of an ensemble's configuration."""

    def __init__(
        self, directory: Path, *, number: int = 1, members: str = "", port: int | None = None
    ) -> None:
        self._class_path, self._java = _class_path(), str(JAVA.program())
        self.directory = directory
        self.number = number
        self.port = port or reserve_port()
        self._ready = _IN_ENSEMBLE if members else _ALONE
        self._process: Process | None = None
        directory.mkdir(parents=True, exist_ok=True)
        server_settings = (
            f"dataDir={directory / 'data'}\nclientPort={self.port}\nclientPortAddress=127.0.0.1\n"
        )
        (directory / "zoo.cfg").write_text(_SETTINGS + server_settings + members)
        (directory / "data").mkdir(exist_ok=True)
        (directory / "data" / "myid").write_text(str(number))

    @property
    def address(self) -> str:
        """Return host:port for clients."""
        return f"127.0.0.1:{self.port}"

    @property
    def process(self) -> Process:
        """Return the server's process, for signals and output."""
        assert self._process is not None, "the server is not started"
        return self._process

    def launch(self) -> None:
        """Start the server without waiting for it."""
        command = [self._java, *_JAVA, _DIGEST, _LOGGING, "-cp", self._class_path, _MAIN, "./zoo.cfg"]
        self._process = Process(command, cwd=self.directory, name=f"zookeeper-{self.number}")

    def wait_ready(self) -> None:
        """Wait until the server accepts requests."""
        self.process.wait_for_line(self._ready, timeout=_START_SECONDS)

    def start(self) -> Self:
        """Start the server and wait until it serves."""
        self.launch()
        self.wait_ready()
        return self

    def kill(self) -> None:
        """Kill the server with SIGKILL; `start` restarts it with its stored data."""
        self.process.kill()

    def stop(self) -> None:
        """Stop the server, regardless of its state."""
        if self._process is not None:
            self._process.stop()
            self._process = None

    def ask(self, command: str) -> str:
        """Return the response to `srvr` or `mntr`, or an empty string if the server does not respond."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=5) as connection:
                connection.sendall(command.encode())
                return b"".join(iter(lambda: connection.recv(65_536), b"")).decode()
        except OSError:
            return ""

    def received(self) -> int:
        """Return the number of packets received from clients since the server started."""
        match = re.search(r"zk_packets_received\s+(\d+)", self.ask("mntr"))
        assert match is not None, "the server does not tell"
        return int(match[1])

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()


class Ensemble:
    """Three servers; as a context manager they are started together and ended together."""

    def __init__(self, directory: Path) -> None:
        lines = "".join(f"server.{n}=127.0.0.1:{reserve_port()}:{reserve_port()}\n" for n in (1, 2, 3))
        self.servers = [ZooKeeperServer(directory / str(n), number=n, members=lines) for n in (1, 2, 3)]

    @property
    def address(self) -> str:
        """Return the addresses of all servers, for clients."""
        return ",".join(server.address for server in self.servers)

    def leader(self) -> ZooKeeperServer:
        """Return the current leader."""
        return next(server for server in self.servers if "Mode: leader" in server.ask("srvr"))

    def start(self) -> Self:
        """Start all servers and wait until all serve."""
        for server in self.servers:
            server.launch()
        for server in self.servers:
            server.wait_ready()
        return self

    def stop(self) -> None:
        """Stop all servers."""
        for server in self.servers:
            server.stop()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
