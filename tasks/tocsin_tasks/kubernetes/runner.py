"""Runner of Kubernetes tasks: an attempt creates its Job or adopts it, and polls it until there is an outcome.

- cancelled, over a timeout, or with containers left running: the Job is deleted, and the attempt waits for that.
- ended by itself: the Job stays, so that another worker finds the outcome if this one dies; `janitor` removes it.
- the worker drains or loses the lease: the Job is left alone, and another worker resumes the same attempt.

While the API server is unavailable an attempt waits, until OVERTIME_SECONDS after its timeout.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

from msgspec.structs import replace

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.status import Reason
from tocsin.model.tasks.kubernetes_task import KubernetesTask
from tocsin.model.tasks.task import Task
from tocsin.model.tasks.task_kinds import OVERTIME_SECONDS
from tocsin.store.runs.logs import WAITING_NOTE
from tocsin_tasks.execution.attempts import Attempt, Stop
from tocsin_tasks.execution.live_log import LiveLogs
from tocsin_tasks.execution.outcome import Failed, Outcome, Resume, Skipped, Succeeded, failed
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.kubernetes import templates, verdict
from tocsin_tasks.kubernetes.cluster import POLL_SECONDS, Cluster, ClusterError, path_of
from tocsin_tasks.kubernetes.janitor import Janitor
from tocsin_tasks.kubernetes.manifest import DEADLINE_MARGIN, Object, name_of
from tocsin_tasks.kubernetes.pod_log import PodLog

logger = logging.getLogger(__name__)
EXPLAIN_SECONDS = 10.0  # interval at which the log of a waiting pod gets the cause
LAST_READS = 5  # polls for which an outcome waits for a log that cannot be read
_INVALID = (400, 422)
_FORBIDDEN = 403
_CONFLICT = 409


class KubernetesRunner(Runner):
    """Runner of Jobs, shared by all attempts of a process."""

    resumable = True  # the Job continues and is adopted

    def __init__(self, settings: Settings) -> None:
        self._policy = settings.policy
        self._limit = settings.output_limit
        self._cluster = Cluster(settings)
        self._live = LiveLogs(settings)
        namespaces = {
            grant.namespace for grants in self._policy.kubernetes.teams.values() for grant in grants
        }
        self._janitor = Janitor(self._cluster, settings.shards, namespaces)

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the poll of the cluster, the writer of the live logs and the janitor."""
        return [self._cluster.poll_forever(), self._live.write_forever(), self._janitor.clean_forever()]

    async def run(self, attempt: Attempt) -> Outcome:
        """Execute one attempt. Raises nothing but cancellation."""
        claimed = attempt.claimed
        policy = self._policy.kubernetes
        try:
            task = Task.model_validate(claimed.task).kubernetes
        except ValueError as error:
            return failed(Reason.BAD_TASK, f"this worker cannot read the job's task ({type(error).__name__})")
        assert task is not None
        if problem := policy.violation(claimed.namespace, task.namespace, self._cluster.own_namespace):
            return failed(Reason.REFUSED, problem.detail)
        log = PodLog(claimed, self._policy.output_limit(claimed.namespace, self._limit))
        if not claimed.is_first:
            await self._live.resume(log)
        self._live.add(log)
        try:
            job = _Job(self._cluster, self._janitor, attempt, task, log)
            outcome = await job.run(is_trusted=policy.is_trusted(claimed.namespace, task.namespace))
            return outcome if isinstance(outcome, Skipped | Resume) else replace(outcome, output=log.output())
        finally:
            self._live.remove(log)
            await self._live.write()  # readers, and a worker that resumes, find all lines so far

    async def close(self) -> None:
        """Close the connections."""
        await self._cluster.close()


class _Job:
    """Job of one attempt. Times are on the monotonic clock."""

    def __init__(
        self, cluster: Cluster, janitor: Janitor, attempt: Attempt, task: KubernetesTask, log: PodLog
    ) -> None:
        self._janitor = janitor
        self._cluster = cluster
        self._attempt = attempt
        self._task = task
        self._log = log
        self._name = name_of(attempt.claimed)
        self._path = path_of(task.namespace, "jobs", self._name)
        self._timeout = attempt.claimed.timeout
        self._deadline = attempt.deadline
        self._containers: list[str] = []  # of the template
        self._read_to_end: set[str] = set()
        self._creating: asyncio.Future[Any] | None = None
        self._explain_at = clock.monotonic() + EXPLAIN_SECONDS

    async def run(self, *, is_trusted: bool) -> Succeeded | Failed | Skipped | Resume:
        outcome: Succeeded | Failed | None = None
        try:
            if refusal := await self._start(is_trusted):
                return refusal
            outcome, must_delete = await self._watch()
            if must_delete:
                await self._delete()
            else:
                self._janitor.note(
                    self._task.namespace, self._name, has_succeeded=isinstance(outcome, Succeeded)
                )
        except asyncio.CancelledError:
            if self._attempt.stopped is Stop.CANCELLED:
                await self._delete()
                self._log.keep_end()
            elif self._attempt.stopped is Stop.DRAIN and outcome:
                await self._request_deletion()
                return outcome  # the next worker would no longer find the Job
            raise
        return outcome

    async def _start(self, is_trusted: bool) -> Failed | Skipped | Resume | None:
        """Adopt or create the Job; return the outcome if there will be none."""
        while True:
            try:
                if job := await self._cluster.get(self._path):
                    logger.info("kubernetes_job_adopted run_id=%s", self._attempt.key)
                    age = _seconds_since(datetime.fromisoformat(job["metadata"]["creationTimestamp"]))
                    self._begin(job, age)
                    return None
                if self._log.is_resumed:
                    return failed(Reason.ENGINE, "the Job was deleted while the run had no worker")
                return await self._create(is_trusted)
            except ClusterError as error:
                if error.is_over_quota:
                    self._janitor.make_room(self._task.namespace)
                    if clock.monotonic() > self._attempt.claimed_at + self._task.start_timeout_sec:
                        return failed(Reason.ENGINE, f"Kubernetes refused the Job: {error}")
                elif not error.is_temporary and error.status != _CONFLICT:
                    reason = Reason.BAD_TASK if error.status in _INVALID else Reason.ENGINE
                    return failed(reason, f"Kubernetes refused the Job: {error}")
                if clock.monotonic() > self._deadline:
                    return failed(Reason.ENGINE, f"the Job could not be created within the timeout: {error}")
                logger.warning("kubernetes_start_delayed run_id=%s error=%s", self._attempt.key, error)
                await asyncio.sleep(POLL_SECONDS)

    async def _create(self, is_trusted: bool) -> Failed | Skipped | Resume | None:
        task = self._task
        claimed = self._attempt.claimed
        if task.cron_job:
            job = await templates.linked_job(self._cluster, task, claimed)
        else:
            job = await templates.own_job(self._cluster, task, claimed, is_trusted=is_trusted)
        if not isinstance(job, dict):
            return job
        path = path_of(task.namespace, "jobs")
        # Strict: otherwise a misspelled field is dropped. Shielded: a deletion must not overtake the creation.
        self._creating = asyncio.ensure_future(
            self._cluster.request("POST", path, job, fieldValidation="Strict")
        )
        await asyncio.shield(self._creating)
        self._begin(job, 0.0)
        return None

    def _begin(self, job: Object, age: float) -> None:
        self._timeout = job["spec"]["activeDeadlineSeconds"] - DEADLINE_MARGIN
        self._deadline = clock.monotonic() + self._timeout - age
        spec = job["spec"]["template"]["spec"]
        self._containers = [
            item["name"] for item in (*(spec.get("initContainers") or ()), *spec["containers"])
        ]
        if not self._log.is_resumed:
            self._log.note(f"[Job {self._task.namespace}/{self._name}]")

    async def _watch(self) -> tuple[Succeeded | Failed, bool]:
        """Return the outcome, and whether the Job has to be deleted."""
        failed_reads = 0
        while True:
            try:
                job, pod = await self._cluster.next_state(self._task.namespace, self._name)
                outcome = await self._outcome_of(job, pod)
            except ClusterError as error:
                if clock.monotonic() > self._deadline + OVERTIME_SECONDS:
                    return failed(Reason.ENGINE, f"the state of the Job is unknown: {error}"), False
                self._log.note(f"{WAITING_NOTE}{error}]")
                continue
            log_error = await self._read_log(pod)
            if outcome:
                if log_error and (failed_reads := failed_reads + 1) < LAST_READS:
                    continue
                if log_error:
                    self._log.note(f"[the log cannot be read: {log_error}]")
                is_lost = isinstance(outcome, Failed) and outcome.failure.reason is Reason.ENGINE
                return outcome, is_lost or verdict.has_leftovers(pod)
            assert job is not None
            if failure := await self._check_timeouts(job, pod):
                return failure, True

    async def _outcome_of(self, job: Object | None, pod: Object | None) -> Succeeded | Failed | None:
        """Return the outcome, unless events show that a success is false. Raises a temporary ClusterError."""
        outcome = verdict.outcome_of(job, pod)
        if job is None or not verdict.needs_events(outcome, pod):
            return outcome
        try:
            events = await self._cluster.items(self._task.namespace, "events", fieldSelector="reason=Killing")
        except ClusterError as error:
            if error.is_temporary:
                raise
            return outcome
        return verdict.interruption(job, events) or outcome

    async def _check_timeouts(self, job: Object, pod: Object | None) -> Failed | None:
        now = clock.monotonic()
        since = verdict.waiting_since(job, pod)
        if since is None:
            message = f"the pod exceeded the timeout of {self._timeout:g} s"
            return failed(Reason.TIMEOUT, message) if now > self._deadline else None
        is_late = now > self._deadline or _seconds_since(since) > self._task.start_timeout_sec
        if not is_late and now < self._explain_at:
            return None
        self._explain_at = now + EXPLAIN_SECONDS
        events: list[Object] = []
        with suppress(ClusterError):
            selector = f"type=Warning,involvedObject.uid={(pod or job)['metadata']['uid']}"
            events = await self._cluster.items(self._task.namespace, "events", fieldSelector=selector)
        reason, cause = verdict.obstacle(pod, events)
        if is_late:
            limit = min(self._timeout, self._task.start_timeout_sec)
            return failed(reason, f"the pod did not start within {limit:g} s" + f": {cause}" * bool(cause))
        if cause:
            self._log.note(f"{WAITING_NOTE}{cause}]")
        return None

    async def _read_log(self, pod: Object | None) -> ClusterError | None:
        """Read the new lines of the template's containers; return the error if one could not be read."""
        lines = {}
        last_error = None
        for name, state in verdict.states(pod).items():
            if pod and name in self._containers and name not in self._read_to_end and "waiting" not in state:
                fetch = partial(self._fetch_log, pod["metadata"]["name"])
                try:
                    lines[name] = await self._log.read(name, fetch, has_ended="terminated" in state)
                except ClusterError as error:
                    last_error = error if error.is_temporary or error.status == _FORBIDDEN else last_error
                    continue
                if "terminated" in state:
                    self._read_to_end.add(name)
        self._log.add(lines, with_names=len(self._containers) > 1)
        return last_error

    async def _fetch_log(self, pod: str, **query: Any) -> bytes:
        path = path_of(self._task.namespace, "pods", pod, "log")
        return (await self._cluster.request("GET", path, **query)).content

    async def _delete(self) -> None:
        """Delete the Job and wait until it is gone, while the lease lasts; its pod's last lines are still read."""
        if self._creating is not None:
            with suppress(ClusterError):
                await self._creating
        give_up_at = clock.monotonic() + OVERTIME_SECONDS
        is_requested = False
        while clock.monotonic() < min(give_up_at, self._attempt.lease_end):
            is_requested = is_requested or await self._request_deletion()
            with suppress(ClusterError):
                job, pod = await self._cluster.next_state(self._task.namespace, self._name)
                if job is None:
                    return
                await self._read_log(pod)
        logger.warning("kubernetes_job_not_deleted run_id=%s job=%s", self._attempt.key, self._name)

    async def _request_deletion(self) -> bool:
        try:
            await self._cluster.delete_job(self._task.namespace, self._name, "Foreground")
        except ClusterError:
            return False
        return True


def _seconds_since(time: datetime) -> float:
    return max(0.0, (clock.now() - time).total_seconds())
