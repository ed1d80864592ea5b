"""Client of the Kubernetes API, and the loop that polls it for the Jobs of all attempts.

Watches are not used, because they end or hang without notice. The lists select the Jobs in progress by label: a
namespace also has some that have ended.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import islice
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin_tasks.kubernetes.access import read_access
from tocsin_tasks.kubernetes.manifest import ATTEMPT_LABEL, Object

logger = logging.getLogger(__name__)
POLL_SECONDS = 2.0
REQUEST_SECONDS = 15.0
# Time after an outage in which a refusal is not final: a starting API server refuses until it has read the Roles.
RESTART_SECONDS = 60.0
NAMES_PER_LIST = 100  # a selector with this many names has 6 kB, which proxies accept in a URL


class ClusterError(TocsinError):
    """Failed request. `status` is that of the response; 0 without one, and 503 for a refusal during a restart."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status

    @property
    def is_temporary(self) -> bool:
        """Whether the API server is unreachable or overloaded."""
        return self.status in (0, 429) or self.status >= 500

    @property
    def is_over_quota(self) -> bool:
        """Whether a ResourceQuota has no room. The status and its reason are those of a missing right."""
        return self.status == httpx.codes.FORBIDDEN and "exceeded quota" in str(self)


class JobState(NamedTuple):
    """Job and its pod; None if they do not exist."""

    job: Object | None
    pod: Object | None


def path_of(namespace: str, resource: str, *below: str) -> str:
    """Return the path of a collection in a namespace, or of something below it."""
    group = "/apis/batch/v1" if resource in ("jobs", "cronjobs") else "/api/v1"
    return "/".join((group, "namespaces", namespace, resource, *below))


class Cluster:
    """Connection to an API server. Requests raise ClusterError."""

    def __init__(self, settings: Settings) -> None:
        url, context, self._token_file, self.own_namespace = read_access(settings)
        self._client = httpx.AsyncClient(
            base_url=url, verify=context, timeout=REQUEST_SECONDS, trust_env=False
        )
        self._restarting_until = -inf  # on the monotonic clock
        self._connections = asyncio.Semaphore(20)  # httpx's own queue takes quadratic time
        self._waiting: dict[str, dict[str, list[asyncio.Future[JobState]]]] = {}  # by namespace and name

    async def request(
        self, method: str, path: str, body: Object | None = None, **query: Any
    ) -> httpx.Response:
        """Send a request and return its successful response."""
        try:
            # Read each time, because the kubelet replaces the token before it expires.
            token = self._token_file and Path(self._token_file).read_text().strip()
            headers = {"Authorization": f"Bearer {token}"} if token else {}
            async with self._connections:
                response = await self._client.request(method, path, json=body, params=query, headers=headers)
        except (httpx.HTTPError, OSError) as error:
            self._restarting_until = clock.monotonic() + RESTART_SECONDS
            raise ClusterError(
                f"no response from the API server: {str(error) or type(error).__name__}"
            ) from None
        if response.is_success:
            return response
        try:
            message = response.json()["message"]
        except ValueError, KeyError, TypeError:
            message = f"HTTP {response.status_code}"
        is_restarting = response.status_code in (401, 403) and clock.monotonic() < self._restarting_until
        raise ClusterError(message, 503 if is_restarting else response.status_code)

    async def get(self, path: str) -> Object | None:
        """Return an object; None if it does not exist."""
        try:
            return dict((await self.request("GET", path)).json())
        except ClusterError as error:
            if error.status != httpx.codes.NOT_FOUND:
                raise
        return None

    async def items(self, namespace: str, resource: str, **query: str) -> list[Object]:
        """Return the selected objects of a collection."""
        return list((await self.request("GET", path_of(namespace, resource), None, **query)).json()["items"])

    async def delete_job(self, namespace: str, name: str, propagation: str) -> None:
        """Request the deletion of a Job, if it exists. Without a propagation policy its pod would continue to run."""
        try:
            await self.request("DELETE", path_of(namespace, "jobs", name), propagationPolicy=propagation)
        except ClusterError as error:
            if error.status != httpx.codes.NOT_FOUND:
                raise

    async def next_state(self, namespace: str, name: str) -> JobState:
        """Return the state of a Job from the next poll that begins."""
        future: asyncio.Future[JobState] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(namespace, {}).setdefault(name, []).append(future)
        return await future

    async def poll_forever(self) -> None:
        """Serve the calls of `next_state`, until cancelled."""
        async with asyncio.TaskGroup() as polls:
            while True:
                await asyncio.sleep(POLL_SECONDS)
                waiting = self._waiting
                self._waiting = {}
                for namespace, futures in waiting.items():
                    remaining = iter(futures.items())
                    while batch := dict(islice(remaining, NAMES_PER_LIST)):
                        polls.create_task(self._poll(namespace, batch))

    async def _poll(self, namespace: str, futures: dict[str, list[asyncio.Future[JobState]]]) -> None:
        selector = f"{ATTEMPT_LABEL} in ({','.join(futures)})"
        try:
            # Jobs first: the pod of a Job that has ended is then seen in its last state.
            jobs = _by_attempt(await self.items(namespace, "jobs", labelSelector=selector))
            pods = _by_attempt(await self.items(namespace, "pods", labelSelector=selector))
            failure = None
        except Exception as error:  # also a response that is not JSON, which must not end the loop
            logger.warning("kubernetes_poll_failed namespace=%s error=%s", namespace, error)
            failure = str(error)
        for name, waiting in futures.items():
            for future in (future for future in waiting if not future.done()):
                if failure is None:
                    future.set_result(JobState(jobs.get(name), pods.get(name)))
                else:
                    future.set_exception(ClusterError(failure))

    async def close(self) -> None:
        """Close the connections."""
        await self._client.aclose()


def _by_attempt(objects: list[Object]) -> dict[str, Object]:
    return {item["metadata"]["labels"][ATTEMPT_LABEL]: item for item in objects}
