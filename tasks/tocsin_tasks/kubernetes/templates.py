"""Job of an attempt, from the task's own template or that of a CronJob, and the conditions for using each."""

from __future__ import annotations

import asyncio
from datetime import datetime

from tocsin import clock
from tocsin.model.status import Reason
from tocsin.model.tasks.kubernetes_task import KubernetesTask
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.execution.outcome import Failed, Resume, Skipped, failed, passed_on
from tocsin_tasks.kubernetes.cluster import Cluster, path_of
from tocsin_tasks.kubernetes.manifest import Object, job_manifest, unescaped

POD_SECURITY_LABEL = "pod-security.kubernetes.io/enforce"
# Time for the CronJob's controller to record a Job that it started just before the CronJob was suspended.
SETTLE_SECONDS = 5.0


async def own_job(
    cluster: Cluster, task: KubernetesTask, claimed: Claimed, *, is_trusted: bool
) -> Object | Failed:
    """Return the Job of the task's template if Pod Security limits it or the team is trusted. Raises ClusterError."""
    if not is_trusted:
        namespace = (await cluster.request("GET", f"/api/v1/namespaces/{task.namespace}")).json()
        if namespace["metadata"].get("labels", {}).get(POD_SECURITY_LABEL) not in ("baseline", "restricted"):
            message = (
                f"the namespace {task.namespace} does not enforce Pod Security, so a pod could take over its node: "
                f"label it with {POD_SECURITY_LABEL}=baseline, or ask the operator for trusted: true"
            )
            return failed(Reason.REFUSED, message)
    return job_manifest(claimed, unescaped(task.template))


async def linked_job(
    cluster: Cluster, task: KubernetesTask, claimed: Claimed
) -> Object | Failed | Skipped | Resume:
    """Return the Job of the task's CronJob, unless that runs this time itself. Raises ClusterError."""
    # Also in a retry, because the first attempt may have failed before it could read the CronJob.
    is_scheduled = not (claimed.lease.on_request or claimed.late_on_purpose)
    if is_scheduled:
        age = (clock.now() - claimed.scheduled_at).total_seconds()
        await asyncio.sleep(min(SETTLE_SECONDS, SETTLE_SECONDS - age))
    subject = f"the CronJob {task.namespace}/{task.cron_job}"
    cron_job = await cluster.get(path_of(task.namespace, "cronjobs", str(task.cron_job)))
    if cron_job is None:
        return failed(Reason.BAD_TASK, f"{subject} does not exist")
    if is_scheduled and not cron_job["spec"].get("suspend"):
        return Skipped(reason=Reason.CRON_JOB, error=f"{subject} is not suspended")
    last_time = cron_job.get("status", {}).get("lastScheduleTime")
    if is_scheduled and last_time and datetime.fromisoformat(last_time) >= claimed.scheduled_at:
        return Skipped(reason=Reason.CRON_JOB, error=f"{subject} has already run this time")
    job_spec = cron_job["spec"]["jobTemplate"]["spec"]
    if max(job_spec.get("parallelism", 1), job_spec.get("completions", 1)) > 1:
        return failed(Reason.BAD_TASK, f"{subject} needs several pods, and an attempt has only one")
    policy = cron_job["spec"].get("concurrencyPolicy")
    for active_job in cron_job.get("status", {}).get("active", ()) if is_scheduled else ():
        if policy == "Forbid":
            error = f"the Job {active_job['name']} of {subject} is still running"
            return (
                Skipped(reason=Reason.OVERLAP, error=error)
                if claimed.skips_overlap
                else passed_on(claimed, error)
            )
        if policy == "Replace":
            await cluster.delete_job(task.namespace, active_job["name"], "Background")
    return job_manifest(claimed, job_spec["template"], cron_job)
