"""Processes of the example applications: a temporary `tocsin dev`, and the programs that run next to it."""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

PATIENCE = 240  # seconds
_MODULES = {"tocsin": "tocsin_cli", "celery": "celery"}


class Stage:
    """Starts commands with the Python of this process. Their logs are in `folder`."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack

    def start(self, command: str, ready: str, **variables: str) -> tuple[subprocess.Popen[bytes], str]:
        """Start a command in the background; return it with its output when that contains `ready`."""
        log = self.folder / f"{time.monotonic_ns()}.log"
        output = self._stack.enter_context(log.open("w"))
        process = subprocess.Popen(
            _arguments(command), env=os.environ | variables, stdout=output, stderr=output
        )
        self._stack.callback(stop, process)
        until(lambda: ready in log.read_text() or process.poll() is not None)
        if process.poll() is not None:
            raise SystemExit(f"{command} has ended:\n{log.read_text()}")
        return process, log.read_text()


@contextmanager
def stage() -> Iterator[Stage]:
    """Run `tocsin dev`, and set the variables with which clients, nodes and workers find it."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        current = Stage(folder, stack)
        _, output = current.start(f"tocsin dev --no-sample --verbose --port {port}", "For development only")
        os.environ.update(re.findall(r"(TOCSIN_(?:DATABASE|BROKER)_URL)=(\S+)", output))
        os.environ["TOCSIN_API_URL"] = re.findall(r"(?m)^  API +(\S+)", output)[0]
        yield current


def show(command: str) -> None:
    """Run a command and print its output."""
    print(f"\n$ {command}", flush=True)
    subprocess.run(_arguments(command), stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, check=True)


def stop(process: subprocess.Popen[bytes]) -> None:
    """Stop a process as a deployment does."""
    process.terminate()
    process.wait()


def until[T](condition: Callable[[], T]) -> T:
    """Return the first true value of a function."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise SystemExit(f"the example has waited for {PATIENCE} s in vain")
        time.sleep(0.2)
    return value


def _arguments(command: str) -> list[str]:
    program, *arguments = shlex.split(command)
    return [sys.executable, "-m", _MODULES[program], *arguments]
