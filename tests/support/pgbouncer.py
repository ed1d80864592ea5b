"""Private PgBouncer in front of one Postgres server, on loopback.

The configuration is Debian's except for addresses, `pool_mode` and, in transaction mode, a small pool, so that server
connections are shared and one session's leftover state reaches another. PgBouncer runs in the foreground. It refuses
to run as root, so it then switches to the user `nobody`. Clients need no password; the server's password is in the
configuration.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from types import TracebackType
from typing import Self
from urllib.parse import urlsplit

from tests.support.databases import libpq
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import PGBOUNCER

_CONFIGURATION = """
[databases]
* = host=127.0.0.1 port={server_port} user={user} password={password}

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = {mode}
default_pool_size = {pool_size}
max_client_conn = 500
{run_as}
"""


class PgBouncer:
    """PgBouncer process; a context manager that stops it on exit."""

    def __init__(self, directory: Path, server_url: str, *, mode: str = "transaction") -> None:
        self._program = PGBOUNCER.program()
        self._directory = directory
        self.port = reserve_port()
        server = urlsplit(libpq(server_url))
        text = _CONFIGURATION.format(
            server_port=server.port,
            user=server.username,
            password=server.password,
            port=self.port,
            mode=mode,
            pool_size=4 if mode == "transaction" else 50,
            run_as="user = nobody" if os.geteuid() == 0 else "",
        )
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "pgbouncer.ini").write_text(text)
        self._process: Process | None = None

    def url_of(self, direct_url: str) -> str:
        """Return the URL of the same database through the pooler."""
        database = urlsplit(libpq(direct_url)).path
        return f"postgresql+psycopg://tocsin@127.0.0.1:{self.port}{database}"

    def start(self) -> Self:
        """Start PgBouncer and wait until it listens."""
        self._process = Process([self._program, self._directory / "pgbouncer.ini"], name="pgbouncer")
        self._process.wait_for_line(r"process up")
        return self

    def stop(self) -> None:
        """Stop PgBouncer and remove its directory."""
        if self._process is not None:
            self._process.stop()
            self._process = None
        shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
