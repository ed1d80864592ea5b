"""Removal of the Jobs whose attempts are over, since finished Jobs count towards the quota of a namespace.

Of each job, the newest Job that has succeeded and the newest that has failed stay, unless the quota is exhausted.
A Job that still runs is deleted, as after a cancellation while no worker had the run. A Job stays as long as an
attempt may adopt it, and if the database does not know its run: another installation may share the namespace.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from math import inf
from typing import NamedTuple

from tocsin import clock
from tocsin.ids import RunKey
from tocsin.model.status import FINAL, RunStatus
from tocsin.store.shards import ShardMap
from tocsin_tasks.execution.run_states import read_states
from tocsin_tasks.kubernetes import verdict
from tocsin_tasks.kubernetes.cluster import POLL_SECONDS, Cluster
from tocsin_tasks.kubernetes.manifest import ATTEMPT_LABEL, KEEP_SECONDS, Object, attempt_of

logger = logging.getLogger(__name__)
LIST_SECONDS = 30.0  # interval at which the Jobs of other and of dead workers are found


class KnownJob(NamedTuple):
    """Job in the cluster. `has_succeeded` is None while it runs; `seen_at` is on the monotonic clock."""

    run: RunKey
    attempt: int
    has_succeeded: bool | None
    seen_at: float


class Janitor:
    """Janitor of the namespaces in the policy, used on the executor's loop."""

    def __init__(self, cluster: Cluster, shards: ShardMap, namespaces: set[str]) -> None:
        self._cluster = cluster
        self._shards = shards
        self._jobs: dict[str, dict[str, KnownJob]] = {namespace: {} for namespace in namespaces}
        self._list_at = dict.fromkeys(namespaces, -inf)
        self._changed: set[str] = set()
        self._over_quota: set[str] = set()

    def note(self, namespace: str, name: str, *, has_succeeded: bool | None) -> None:
        """Remember a Job, so that its predecessor is removed without waiting for the next list."""
        if attempt := attempt_of(name):
            self._jobs[namespace][name] = KnownJob(*attempt, has_succeeded, clock.monotonic())
            self._changed.add(namespace)

    def make_room(self, namespace: str) -> None:
        """Have all Jobs removed that are no longer needed, in the next round."""
        self._over_quota.add(namespace)

    async def clean_forever(self) -> None:
        """Clean immediately and then in rounds, until cancelled."""
        while True:
            for namespace in self._jobs:
                try:
                    await self._clean(namespace)
                except Exception as error:  # also a namespace that only the workers of other pools may read
                    logger.debug("kubernetes_cleanup_failed namespace=%s error=%s", namespace, error)
            await asyncio.sleep(POLL_SECONDS)

    async def _clean(self, namespace: str) -> None:
        jobs = self._jobs[namespace]
        is_over_quota = namespace in self._over_quota
        self._over_quota.discard(namespace)
        if is_over_quota or clock.monotonic() >= self._list_at[namespace]:
            self._list_at[namespace] = clock.monotonic() + LIST_SECONDS
            self._update(namespace, await self._cluster.items(namespace, "jobs", labelSelector=ATTEMPT_LABEL))
        elif namespace not in self._changed:
            return
        self._changed.discard(namespace)
        candidates = dict(jobs) if is_over_quota else _without_newest(jobs)
        states = await read_states(self._shards, {job.run for job in candidates.values()})
        for name, job in candidates.items():
            if (state := states.get(job.run)) is None:
                continue
            if job.has_succeeded is None and state.status is RunStatus.SUCCEEDED:
                continue  # the Job's own status follows
            if state.status in FINAL or state.attempt > job.attempt:
                await self._cluster.delete_job(namespace, name, "Background")
                logger.debug("kubernetes_job_removed run_id=%s job=%s", job.run, name)
                del jobs[name]

    def _update(self, namespace: str, listed: list[Object]) -> None:
        """Take over a list. A finished Job is remembered until the cluster removes it; its status may come late."""
        jobs = self._jobs[namespace]
        oldest = clock.monotonic() - KEEP_SECONDS
        for name in [name for name, job in jobs.items() if job.has_succeeded is None or job.seen_at < oldest]:
            del jobs[name]
        for item in listed:
            if (name := item["metadata"]["name"]) not in jobs:
                self.note(namespace, name, has_succeeded=verdict.has_succeeded(item))


def _without_newest(jobs: dict[str, KnownJob]) -> dict[str, KnownJob]:
    """Return the Jobs other than the newest success and the newest failure of each job."""
    groups = defaultdict(list)
    for name, job in sorted(jobs.items(), key=lambda item: item[1][:2]):
        groups[job.run.job_id, job.has_succeeded].append(name)
    return {
        name: jobs[name]
        for (_, has_succeeded), names in groups.items()
        for name in (names if has_succeeded is None else names[:-1])
    }
