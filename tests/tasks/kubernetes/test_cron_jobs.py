"""Tasks that are linked to a CronJob."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.support.kubernetes import poll
from tests.tasks.kubernetes.team import UNTIL_RELEASED, template
from tocsin_tasks.kubernetes.templates import SETTLE_SECONDS

pytestmark = [pytest.mark.long, pytest.mark.gate]


def cron_job(script, *, suspend, **job_spec):
    job_spec["template"] = template(script, restartPolicy="OnFailure")
    spec = {"schedule": "* * * * *", "suspend": suspend, "jobTemplate": {"spec": job_spec}}
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "close"}, "spec": spec}


def test_template_is_read_at_each_attempt(team):
    team.platform.worker()
    job = team.create(None, namespace="open", cronJob="close")
    assert team.end(team.platform.trigger(job)) == ("bad_task", "the CronJob open/close does not exist")
    for version in ("1", "2"):
        team.cluster.apply(cron_job(f"echo {version}", suspend=True), namespace="open")
        assert team.output(team.platform.trigger(job)) == f"{version}\n"
    team.cluster.apply(cron_job("true", suspend=True, completions=3), namespace="open")
    assert "needs several pods" in team.end(team.platform.trigger(job))[1]


def test_suspending_while_it_fires_gives_one_pod_for_each_minute(team):
    platform = team.platform
    worker = platform.worker()
    team.cluster.apply(cron_job("true", suspend=False), namespace="billing")
    job = team.create(None, {"schedule": "* * * * *"}, cronJob="close")
    [first] = platform.wait(lambda: platform.runs(job, status="skipped"))
    assert (first["reason"], first["error"]) == ("cron_job", "the CronJob billing/close is not suspended")
    scheduled_at = datetime.fromisoformat(first["nominalTime"])
    assert datetime.fromisoformat(first["finishedAt"]) >= scheduled_at + timedelta(
        seconds=SETTLE_SECONDS - 0.1
    )
    minute = int(scheduled_at.timestamp()) // 60

    def has_fired_again():
        (item,) = team.cluster.items("billing", "cronjobs")
        last_time = item.get("status", {}).get("lastScheduleTime")
        return last_time and datetime.fromisoformat(last_time) > scheduled_at

    worker.pause()  # so that it reads the CronJob after the suspension, however long that takes
    poll(has_fired_again)
    team.cluster.apply(cron_job("true", suspend=True), namespace="billing")
    worker.resume()
    platform.wait(lambda: platform.runs(job, status="succeeded"))
    _, second, third = platform.quiet(job)
    assert (second["status"], second["error"]) == (
        "skipped",
        "the CronJob billing/close has already run this time",
    )
    # The controller names its Jobs by their minute.
    expected = [f"close-{minute}", f"close-{minute + 1}", f"tocsin-{third['runId'].removeprefix('run_')}-1"]
    owners = [pod["metadata"]["ownerReferences"][0]["name"] for pod in team.cluster.items("billing", "pods")]
    assert [name for name in owners if name != f"close-{minute - 1}"] == expected


def run_soon(team, fields, **task):
    """Create a job with one scheduled time, and return the ID of its run."""
    at = team.platform.now() + timedelta(seconds=3)
    job = team.create(None, {"schedule": {"at": at.isoformat()}} | fields, **task)
    return team.platform.wait(lambda: team.platform.runs(job))[0]["runId"]


def test_retry_does_not_run_the_time_of_an_active_cron_job(team, tmp_path):
    (token := tmp_path / "token").write_text("expired")
    team.platform.worker(TOCSIN_KUBERNETES_TOKEN_FILE=str(token))
    team.cluster.apply(cron_job("true", suspend=False), namespace="billing")
    run_id = run_soon(
        team, {"retryPolicy": {"maxAttempts": 99, "initial": "1s", "max": "1s"}}, cronJob="close"
    )
    team.platform.wait(lambda: team.platform.run(run_id)["attempt"] > 1)
    token.write_text((team.cluster.directory / "worker-token").read_text())
    assert team.end(run_id) == ("cron_job", "the CronJob billing/close is not suspended")
    assert team.objects(run_id, "jobs") == []


def without(mapping, *prefixes):
    return {name: value for name, value in mapping.items() if not name.startswith(prefixes)}


def appearance(team, job):
    """Return what a Job and its pod show, without the entries that identify them."""
    name, own = job["metadata"]["name"], ("tocsin.", "batch.kubernetes.io/", "app.kubernetes.io/managed-by")
    (pod,) = team.cluster.items("trusted", "pods", labelSelector=f"job-name={name}")
    metadata = [
        without(item["metadata"].get(field, {}), *own, "job-name", "controller-uid")
        for item in (job, pod)
        for field in ("labels", "annotations")
    ]
    owners = [(owner["kind"], owner["uid"]) for owner in job["metadata"]["ownerReferences"]]
    log = team.cluster.api.get(f"/api/v1/namespaces/trusted/pods/{pod['metadata']['name']}/log").text
    return metadata, owners, without(job["spec"]["template"]["spec"], "containers"), log


def test_switch_over_keeps_the_concurrency_policy_and_the_job_looks_the_same(team):
    platform, cluster = team.platform, team.cluster
    platform.worker()
    pod = team.gated(f"id; pwd; env | grep -v '^TOCSIN_\\|^HOSTNAME' | sort; {UNTIL_RELEASED}")
    pod["spec"]["restartPolicy"] = "Never"
    metadata = {"labels": {"cost-center": "7"}, "annotations": {"team": "billing"}}
    job_template = {
        "metadata": metadata,
        "spec": {"template": pod | {"metadata": {"labels": {"app": "shop"}}}},
    }

    def apply(policy, **fields):
        spec = {"schedule": "* * * * *", "concurrencyPolicy": policy, "jobTemplate": job_template, **fields}
        cluster.apply(
            cron_job("", suspend=False) | {"metadata": {"name": policy.lower()}, "spec": spec},
            namespace="trusted",
        )

    def jobs(prefix):
        return [job for job in cluster.items("trusted", "jobs") if job["metadata"]["name"].startswith(prefix)]

    for policy in ("Forbid", "Replace"):
        apply(policy)
    poll(lambda: jobs("forbid") and jobs("replace"))
    for policy in ("Forbid", "Replace"):
        apply(policy, suspend=True)
    skipping, waiting, replacing = (
        run_soon(team, {"concurrency": overlap}, namespace="trusted", cronJob=name)
        for overlap, name in (("skip", "forbid"), ("queue_one", "forbid"), ("cancel_running", "replace"))
    )
    running = (
        f"the Job {jobs('forbid')[0]['metadata']['name']} of the CronJob trusted/forbid is still running"
    )
    assert team.end(skipping) == ("overlap", running)
    platform.wait(lambda: platform.run(waiting)["error"] == running)
    poll(lambda: team.objects(replacing, "jobs", "trusted") and not jobs("replace"))
    assert len(jobs("tocsin")) == 1
    team.release()
    assert team.end(waiting) == team.end(replacing) == ("succeeded", "")
    assert platform.run(waiting)["attempt"] == 1
    (own_job,) = team.objects(waiting, "jobs", "trusted")
    assert appearance(team, own_job) == appearance(team, *jobs("forbid"))
