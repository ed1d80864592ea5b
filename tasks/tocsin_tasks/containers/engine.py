"""Access to the Docker engine from the worker's event loop: a few threads, each with its own client.

`call` runs a function with the low-level client of the Docker SDK in one of the threads. Each failure is raised as
one of two errors: the engine refused the request (`RefusedError`), or it did not respond (`EngineDownError`). A call
may wait up to ANSWER_SECONDS between two bytes. The threads are daemons, so a call that hangs does not delay the end
of the process.

Weakness: the number of concurrent calls is the number of threads; `images` allows fewer pulls.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import queue
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any

import requests
import urllib3
from docker import APIClient
from docker.errors import APIError, DockerException

from tocsin.errors import InvalidError, Problem, TocsinError
from tocsin.telemetry.liveness import WatchedThread

logger = logging.getLogger(__name__)
THREADS = 8
ANSWER_SECONDS = 60
FIRST_ANSWER_SECONDS = 10
# Limits and their fields in /info.
_LIMITS = {
    "cpus": "CpuCfsQuota",
    "memory": "MemoryLimit",
    "pids": "PidsLimit",
}


class RefusedError(TocsinError):
    """Error that the engine returned; `status` is the HTTP status."""

    code = "engine_refused"

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class EngineDownError(TocsinError):
    """Error: the engine does not respond."""

    code = "engine_down"


def new_client(url: str, seconds: float | None = ANSWER_SECONDS) -> APIClient:
    """Return a client with a negotiated API version. Raises `FAILURES`.

    `seconds` limits the wait for each response.
    """
    return APIClient(base_url=url, version="auto", timeout=seconds)


def failure_of(error: Exception) -> TocsinError:
    """Convert an exception of the SDK, of requests or of the socket."""
    if isinstance(error, APIError):
        message = str(error.explanation or error).strip()
        return RefusedError(int(error.status_code or 500), message[:400])
    return EngineDownError(f"{type(error).__name__}: {error}"[:400])


FAILURES = (DockerException, requests.RequestException, urllib3.exceptions.HTTPError, OSError)


class Engine:
    """Threads that call one engine. `identity` is the same for all workers on one engine.

    `cpus`: the highest CPU limit that a container can have; 0 if the engine cannot limit CPUs.
    """

    def __init__(self, url: str, threads: int = THREADS) -> None:
        self.url = url
        self.identity = ""
        self.cpus = float("inf")
        self._work: queue.SimpleQueue[tuple[Future[Any], Callable[[APIClient], Any]] | None] = (
            queue.SimpleQueue()
        )
        self._threads = threads
        self._started = False

    def open(self) -> None:
        """Read the engine's identity and limits, and start the threads.

        Raises InvalidError for an unusable engine.
        """
        try:
            client = new_client(self.url, FIRST_ANSWER_SECONDS)
            info, version = client.info(), client.version()
            client.close()
        except FAILURES as error:
            raise _unusable(
                f"the engine at {self.url} does not respond: {failure_of(error)}",
                "start the engine and allow this process to use it, or unset TOCSIN_DOCKER_URL",
            ) from None
        if any("Podman" in str(part.get("Name")) for part in version.get("Components") or ()):
            # Podman's ID changes with each request, so workers would remove each other's containers.
            raise _unusable(
                f"the engine at {self.url} is Podman, which tocsin does not support",
                "set TOCSIN_DOCKER_URL to the socket of a Docker engine, or unset it",
            )
        self.identity = hashlib.sha256(str(info.get("ID") or "").encode()).hexdigest()[:8]
        self.cpus = _cpus(info)
        for number in range(0 if self._started else self._threads):
            WatchedThread(target=self._serve, name=f"docker-{number}", daemon=True).start()
        self._started = True

    def close(self) -> None:
        """End the threads once they are idle."""
        for _ in range(self._threads):
            self._work.put(None)

    async def call[T](self, work: Callable[[APIClient], T]) -> T:
        """Return the function's result. Raises RefusedError, EngineDownError, and the function's own errors."""
        future: Future[T] = Future()
        self._work.put((future, work))
        return await asyncio.wrap_future(future)

    def _serve(self) -> None:
        client: APIClient | None = None
        while (item := self._work.get()) is not None:
            future, work = item
            if not future.set_running_or_notify_cancel():
                continue
            try:
                client = client or new_client(self.url)
                result = work(client)
            except FAILURES as error:
                failure = failure_of(error)
                if isinstance(failure, EngineDownError):
                    _drop(client)
                    client = None
                future.set_exception(failure)
            except BaseException as error:
                future.set_exception(error)
            else:
                future.set_result(result)
        _drop(client)


def _unusable(detail: str, fix: str) -> InvalidError:
    return InvalidError([Problem(pointer="TOCSIN_DOCKER_URL", code="docker_engine", detail=detail, fix=fix)])


def _cpus(info: Mapping[str, Any]) -> float:
    """Return the number of CPUs that a container can be limited to, and log limits that the engine cannot apply."""
    missing = [name for name, field in _LIMITS.items() if info.get(field) is False]
    if missing:
        logger.warning(
            "engine_limits_missing limits=%s: containers run without these limits; a rootless engine needs "
            "delegated cgroup controllers",
            ",".join(missing),
        )
    return 0.0 if "cpus" in missing else float(info.get("NCPU") or "inf")


def _drop(client: APIClient | None) -> None:
    if client is not None:
        client.close()
