"""Test session lifecycle: mark the processes it starts, and check at the end that none is left.

`begin()` puts a marker into the environment, which every process that a test starts inherits, and starts the reaper
in case pytest is killed. `end()` kills and returns the leftover processes.
"""

from __future__ import annotations

import os
import subprocess
import sys
import uuid
from dataclasses import dataclass

from tests.support import reaper
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
from tests.support.process_table import command_of

_END_SECONDS = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Leftover:
    """A process that outlived the session."""

    pid: int
    command: str

    def __str__(self) -> str:
        return f"{self.pid} {self.command}"


class Session:
    """A pytest process and all processes that it starts."""

    def __init__(self) -> None:
        self._marker = ""
        self._reaper: subprocess.Popen[bytes] | None = None

    def begin(self) -> None:
        """Mark the environment and start the reaper."""
        self._marker = uuid.uuid4().hex
        clean = {name: value for name, value in os.environ.items() if name != reaper.MARKER}
        self._reaper = subprocess.Popen(
            [sys.executable, "-m", reaper.__name__, self._marker, str(os.getpid())],
            stdin=subprocess.PIPE,
            env=clean,
            cwd=ROOT,
            start_new_session=True,
        )
        os.environ[reaper.MARKER] = self._marker

    def end(self) -> list[Leftover]:
        """Stop the reaper; return the processes that are left and end them."""
        if self._reaper is None:
            return []
        pids = reaper.wait_for_end(reaper.marked(self._marker), _END_SECONDS)
        left = [Leftover(pid=pid, command=command_of(pid)[:200]) for pid in pids]
        reaper.kill([leftover.pid for leftover in left])
        assert self._reaper.stdin is not None
        self._reaper.stdin.close()
        self._reaper.wait(PATIENCE)
        self._reaper = None
        return left
