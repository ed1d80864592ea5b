"""Fast start of `python -m MODULE` without repeating imports, the main cost of starting hundreds of processes.

Each pytest process has one server (`fork_server`) that preloads the modules and forks. A child is an ordinary
process with its own group, environment, directory and streams.

Limitation: the command line is the server's, and memory figures include shared pages. Tests that depend on
these use `fresh=True`. Programs with their own PYTHON… or LD_… variables also start fresh, except for a PYTHONPATH
that replaces no loaded module, and for PYTHONUNBUFFERED.
"""

from __future__ import annotations

import json
import os
import pkgutil
import shutil
import signal
import site
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from pathlib import Path
from typing import IO

import psutil

from tests.support.paths import ROOT

_SEED = {"PYTHONHASHSEED": "0"}  # without this, each worker with workflows would restart in a new interpreter
MODULES = (
    "tocsin_cli",
    "tocsin_tasks",
    "beatshard",
    "celery",
    "tests.support.embedded_program",
    "tests.support.receiver_server",
    "tests.support.zk_member",
)
_server: subprocess.Popen[str] | None = None
_address = ""


class Forked:
    """Forked process with the part of the `subprocess.Popen` interface that `Process` uses."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str], cwd: str) -> None:
        """Run `python -m` with these arguments."""
        request = {"module": command[0], "arguments": list(command[1:]), "env": dict(env), "cwd": cwd}
        self.returncode: int | None = None
        (out, out_end), (err, err_end) = os.pipe(), os.pipe()
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(_running())
        socket.send_fds(connection, [json.dumps(request).encode()], [out_end, err_end])
        os.close(out_end)
        os.close(err_end)
        self.stdout: IO[bytes] = os.fdopen(out, "rb")
        self.stderr: IO[bytes] = os.fdopen(err, "rb")
        answers = connection.makefile("r")
        connection.close()  # the file keeps the socket open
        self.pid = int(answers.readline())
        self._waiter = threading.Thread(target=self._read_exit_code, args=[answers], daemon=True)
        self._waiter.start()

    def _read_exit_code(self, answers: IO[str]) -> None:
        with answers:
            # No line: the server was killed, and the process with it.
            self.returncode = int(answers.readline() or -signal.SIGKILL)

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit. Raises subprocess.TimeoutExpired."""
        self._waiter.join(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired("forked", timeout or 0)
        return self.returncode

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal if the process is still running."""
        if self.returncode is None:
            with suppress(ProcessLookupError):  # its exit code is on the way
                os.kill(self.pid, number)


def fork(command: Sequence[str], env: Mapping[str, str] | None, cwd: Path | None) -> Forked | None:
    """Start the command by forking; return None if it cannot be forked."""
    own = {name: value for name, value in (env or {}).items() if value and name.startswith(("PYTHON", "LD_"))}
    own.pop("PYTHONUNBUFFERED", None)
    folders = filter(None, own.pop("PYTHONPATH", "").split(os.pathsep))
    if (
        own
        or not psutil.LINUX  # the system libraries of macOS crash in a forked process
        or command[:2] != [sys.executable, "-m"]
        or command[2] not in MODULES
        or "gevent" in command  # it must patch the standard library before kombu is imported
        or any(map(_replaces_module, folders))
    ):
        return None
    return Forked(command[2:], {**os.environ, **_SEED, **(env or {})}, str(cwd or Path.cwd()))


def _replaces_module(folder: str) -> bool:
    """Return whether the folder has a module that the server may have loaded from another place."""
    return any(
        module.name in (*MODULES, "tocsin", "tocsin_api", "sitecustomize", *sys.stdlib_module_names)
        or PathFinder.find_spec(module.name, site.getsitepackages())
        for module in pkgutil.iter_modules([folder])
    )


def is_running() -> bool:
    """Return whether the server has been started."""
    return _server is not None


def stop() -> None:
    """End the server, if there is one."""
    global _server
    if _server is not None:
        _server.kill()
        _server.wait()
        shutil.rmtree(Path(_address).parent)
    _server = None


def _running() -> str:
    """Return the server's address, starting the server on first use."""
    global _server, _address
    if _server is None:
        _address = f"{tempfile.mkdtemp(prefix='tocsin-forks-')}/socket"
        command = [sys.executable, "-m", "tests.support.fork_server", _address]
        _server = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
            env={**os.environ, **_SEED},
            start_new_session=True,
        )
        assert _server.stdout is not None
        assert _server.stdout.readline() == "ready\n", "the fork server did not start"
    return _address
