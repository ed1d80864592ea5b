"""Directory of an embedded server: persistent or temporary, and used by one server at a time.

Protocol: the lock is an flock on a file in the directory. The server's own processes inherit it, so it is only
released when the last of them has ended, even after a SIGKILL of all processes in between. The file contains the
owner's process ID: if the owner is alive, locking fails immediately; if it is dead, its server is stopping, and the
lock is waited for.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Self

from tocsin.embedded.supervised import EmbeddedServerError, SupervisedServer

_POLL_SECONDS = 0.02


class Home:
    """Directory with a lock. Without a path it is temporary and deleted with the server."""

    def __init__(self, path: Path | None, *, name: str) -> None:
        self.temporary = path is None
        self.path = Path(tempfile.mkdtemp(prefix=f"tocsin-{name}-")) if path is None else path.resolve()
        try:
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
        except FileExistsError, NotADirectoryError:
            raise EmbeddedServerError(
                f"{self.path} is not a directory; use a directory, or a path where one can be created"
            ) from None
        self.lock_fd = os.open(self.path / f"{name}.lock", os.O_RDWR | os.O_CREAT, 0o600)

    @property
    def removed_by_supervisor(self) -> Path | None:
        """Return the directory that the supervisor deletes at the end."""
        return self.path if self.temporary else None

    def lock(self, timeout: float) -> None:
        """Take the lock; wait if a server is just stopping."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                fcntl.flock(self.lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                owner = os.pread(self.lock_fd, 20, 0).decode().strip()
                if time.monotonic() > deadline or (owner.isdigit() and _alive(int(owner))):
                    self.close()
                    raise EmbeddedServerError(
                        f"{self.path} is in use by process {owner or '?'}; stop it or use another directory"
                    ) from None
                time.sleep(_POLL_SECONDS)
        os.ftruncate(self.lock_fd, 0)
        os.pwrite(self.lock_fd, str(os.getpid()).encode(), 0)

    def close(self) -> None:
        """Release the lock; the server's processes may still hold it."""
        if self.lock_fd >= 0:
            os.close(self.lock_fd)
            self.lock_fd = -1

    def discard(self) -> None:
        """Close, and delete the directory if it is temporary."""
        self.close()
        if self.temporary:
            shutil.rmtree(self.path, ignore_errors=True)


def _alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


class EmbeddedServer(ABC):
    """Server with its own directory, which runs as long as the `with` block, at most as long as this process."""

    name: str  # of its files
    title: str  # in messages

    def __init__(
        self, data_dir: Path | None = None, *, port: int | None = None, start_timeout: float = 30.0
    ) -> None:
        self._data_dir = data_dir
        self._requested_port = port
        self._timeout = start_timeout
        self._home: Home | None = None
        self._server: SupervisedServer | None = None
        self.port = 0

    @property
    def pid(self) -> int:
        """Return the ID of the server's first process."""
        if self._server is None:
            raise EmbeddedServerError(f"{self.title} is not running; call start() first")
        return self._server.pid

    def start(self) -> Self:
        """Start the server and return when it responds."""
        if self._server is not None:
            raise EmbeddedServerError(f"{self.title} is already running")
        home = self._home = Home(self._data_dir, name=self.name)
        home.lock(self._timeout)
        try:
            self._launch(home)
        except BaseException:
            self.stop()
            raise
        return self

    @abstractmethod
    def _launch(self, home: Home) -> None: ...

    def stop(self) -> None:
        """Stop the server and wait until its processes have ended."""
        server = self._server
        self._server = None
        if server is not None:
            server.stop()
        if self._home is not None:
            self._home.discard()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()
