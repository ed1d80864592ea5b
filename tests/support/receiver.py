"""Client of the HTTP receiver: start it, read its log and wait for requests.

See `receiver_server.py` for the paths. `wait_for` reads the log and, while too few requests match, long-polls the
receiver for new ones.
"""

from __future__ import annotations

import json
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support import forks
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
from tests.support.processes import Process


@dataclass(frozen=True, slots=True, kw_only=True)
class Received:
    """A logged request."""

    received_at: int
    method: str
    path: str
    headers: dict[str, str]
    body: str
    body_bytes: int
    at_once: int = 1

    @property
    def key(self) -> str:
        """Return the Idempotency-Key, or an empty string if there was none."""
        return self.headers.get("idempotency-key", "")

    @property
    def seconds(self) -> float:
        """Return the arrival time in epoch seconds."""
        return self.received_at / 1e9

    def json(self) -> Any:
        """Parse the body as JSON."""
        return json.loads(self.body)


def _any(_: Received) -> bool:
    return True


class Receiver:
    """A running receiver; its log outlives it."""

    def __init__(self, log_path: Path) -> None:
        self.log_path = log_path
        self._process: Process | None = None
        self.url = ""

    def start(self) -> Self:
        """Start the process and read its port."""
        command = [sys.executable, "-m", "tests.support.receiver_server", str(self.log_path.absolute())]
        # The fork server takes seconds to start, which a receiver alone does not repay.
        self._process = Process(command, cwd=ROOT, name="receiver", fresh=not forks.is_running())
        port = self._process.wait_for_line(r"listening on (\d+)")[1]
        self.url = f"http://127.0.0.1:{port}"
        return self

    def stop(self) -> None:
        """Stop the process."""
        if self._process is not None:
            self._process.stop()

    def requests(self, predicate: Callable[[Received], bool] = _any) -> list[Received]:
        """Return the matching requests in order of arrival."""
        if not self.log_path.exists():
            return []
        lines = self.log_path.read_bytes().split(b"\n")[:-1]  # the last part is empty or half written
        return [received for line in lines if predicate(received := Received(**json.loads(line)))]

    def wait_for(
        self, predicate: Callable[[Received], bool] = _any, count: int = 1, timeout: float = PATIENCE
    ) -> list[Received]:
        """Wait until at least `count` requests match, and return all matches."""
        deadline = time.monotonic() + timeout
        while True:
            requests = self.requests()
            matches = [received for received in requests if predicate(received)]
            remaining = deadline - time.monotonic()
            if len(matches) >= count:
                return matches
            if remaining <= 0:
                paths = [received.path for received in requests[-20:]]
                raise AssertionError(
                    f"{len(matches)} of {count} requests after {timeout} s; the last of all: {paths}"
                )
            self._get(f"/control/wait?beyond={len(requests)}&timeout={remaining:.3f}", remaining + PATIENCE)

    def wait_for_more(self, count: int) -> None:
        """Wait until `count` more requests have arrived."""
        self.wait_for(count=len(self.requests()) + count)

    def release(self) -> None:
        """Release all current and future requests to `/hold`."""
        self._get("/release", PATIENCE)

    def _get(self, path: str, timeout: float) -> bytes:
        with urllib.request.urlopen(self.url + path, timeout=timeout) as response:
            body: bytes = response.read()
            return body

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
