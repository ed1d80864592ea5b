"""Tinyproxy on loopback, which requires a password and logs each request line."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import TINYPROXY


@contextmanager
def forward_proxy() -> Iterator[tuple[Process, str]]:
    """Yield the proxy's process, and its URL with the credentials."""
    port = reserve_port()
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "tinyproxy.conf")
        path.write_text(f"Port {port}\nListen 127.0.0.1\nLogLevel Info\nBasicAuth ada pass.word\n")
        with Process([TINYPROXY.program(), "-d", "-c", path]) as proxy:
            proxy.wait_for_line("Accepting connections")
            yield proxy, f"http://ada:pass%2Eword@127.0.0.1:{port}"
