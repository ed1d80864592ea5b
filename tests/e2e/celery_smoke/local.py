"""Local processes that replace the containers of pytest-celery's nodes."""

from __future__ import annotations

from collections.abc import Callable
from signal import Signals

from tests.support.processes import Process


class Local:
    """Container interface for a pytest-celery node that needs neither an image nor a Docker engine."""

    def __init__(
        self, name: str, start: Callable[[], Process], *, running: Process | None = None, url: str = ""
    ) -> None:
        """Store `start`, which blocks until the service is ready.

        Unless the service is `running`, the first call of `start` is left to `ready` or `restart`.
        """
        self.name = self.id = name
        self.celeryconfig = {"url": url, "host_url": url}
        self._start = start
        self._process = running

    @property
    def process(self) -> Process:
        """Return the most recently started process."""
        assert self._process is not None, f"{self.name} has not been started"
        return self._process

    @property
    def status(self) -> str:
        """Return the status in Docker's terms."""
        return "created" if self._process is None else "running" if self._process.running else "exited"

    def ready(self) -> bool:
        """Start the process on first use."""
        if self._process is None:
            self.restart()
        return self.process.running

    def restart(self, timeout: float = 0) -> None:
        """Stop the process gracefully if it is running, then start it, however long that takes."""
        if self.status == "running":
            self.process.terminate()
        self._process = self._start()

    def kill(self, signal: str) -> None:
        """Send a signal to the process."""
        self.process.send_signal(Signals[signal])

    def reload(self) -> None:
        """Do nothing: there is no state to reload."""

    def logs(self) -> str:
        """Return the output of the process."""
        return self.process.text()

    def teardown(self) -> None:
        """Stop the process, whatever its state."""
        if self._process is not None:
            self._process.stop()
