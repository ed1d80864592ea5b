"""`tocsin dev` for tests: start it, run CLI commands against it, inspect its processes, and stop or kill it.

Every process that it starts has a marker in its environment, so leftover processes can be found.
PostgreSQL's main process overwrites its environment and is found through its parent, the supervisor.
"""

from __future__ import annotations

import json
import secrets
import sys
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import psutil

from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.process_table import command_of, family, is_alive
from tests.support.processes import Process
from tests.support.reaper import wait_for_end

MARKER = "TOCSIN_TEST_DEV"
TOCSIN = [sys.executable, "-m", "tocsin_cli"]
START_SECONDS = PATIENCE


@dataclass(frozen=True, slots=True)
class CommandResult:
    """Exit code and output of a command."""

    code: int
    out: str
    err: str


@dataclass(slots=True)
class Dev:
    """Dev server with its own port and its own directory for temporary files."""

    directory: Path
    arguments: tuple[str, ...] = ()
    port: int = 0
    marker: str = field(default_factory=lambda: secrets.token_hex(8))
    _process: Process | None = None
    url: str = ""

    @property
    def process(self) -> Process:
        assert self._process is not None
        return self._process

    @property
    def temporary(self) -> Path:
        """Return the parent of the server's temporary directories."""
        return self.directory / "tmp"

    def launch(self) -> Self:
        """Start without waiting."""
        self.temporary.mkdir(parents=True, exist_ok=True)
        self.directory.chmod(0o755)
        self.temporary.chmod(0o777)
        self.port = self.port or reserve_port()
        command = [*TOCSIN, "dev", "--port", str(self.port), *self.arguments]
        environment = {MARKER: self.marker, "TMPDIR": str(self.temporary)}
        self._process = Process(command, env=environment, cwd=self.directory, name="tocsin dev")
        return self

    def wait_ready(self) -> str:
        """Wait for the banner and return its text."""
        self.url = self.process.wait_for_line(
            r"^  API +(http://\S+)", stream="stdout", timeout=START_SECONDS
        )[1]
        self.process.wait_for_line("^For development only", stream="stdout")
        return self.process.text("stdout")

    def cli(self, *arguments: str) -> CommandResult:
        """Run a CLI command in a subprocess."""
        return CommandResult(*tocsin(*arguments, TOCSIN_API_URL=self.url))

    def json(self, *arguments: str) -> Any:
        """Run a command and return its parsed JSON output."""
        result = self.cli(*arguments, "-o", "json")
        assert result.code in {0, 1}, result.err
        return json.loads(result.out)

    def processes(self) -> list[int]:
        """Return the pids of the server, its live processes and their descendants."""
        environments = {
            process.pid: process.info["environ"] or {} for process in psutil.process_iter(["environ"])
        }
        marked = [pid for pid, variables in environments.items() if variables.get(MARKER) == self.marker]
        return sorted({member for pid in marked for member in family(pid)})

    def assert_gone(self, before: list[int], seconds: float = PATIENCE) -> None:
        """Assert that these processes and all other processes and files of this server are gone."""
        wait_for_end(before, seconds)
        left = {pid: command_of(pid) for pid in {*before, *self.processes()} if is_alive(pid)}
        assert left == {}
        assert list(self.temporary.iterdir()) == []

    def __enter__(self) -> Self:
        self.launch()
        self.wait_ready()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.stop(timeout=PATIENCE)
