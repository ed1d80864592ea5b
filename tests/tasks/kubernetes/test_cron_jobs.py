"""Tasks that are linked to a CronJob."""

from __future__ import annotations

from datetime import datetime

import pytest

from tests.support.kubernetes import poll
from tests.tasks.kubernetes.team import template

pytestmark = pytest.mark.long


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
    platform.worker()
    team.cluster.apply(cron_job("true", suspend=False), namespace="billing")
    job = team.create(None, {"schedule": "* * * * *"}, cronJob="close")
    [first] = platform.wait(lambda: platform.runs(job, status="skipped"))
    assert (first["reason"], first["error"]) == ("cron_job", "the CronJob billing/close is not suspended")
    minute = int(datetime.fromisoformat(first["nominalTime"]).timestamp()) // 60
    # The controller names its Jobs by their minute.
    poll(
        lambda: (
            f"close-{minute + 1}"
            in [item["metadata"]["name"] for item in team.cluster.items("billing", "jobs")]
        )
    )
    team.cluster.apply(cron_job("true", suspend=True), namespace="billing")
    platform.wait(lambda: platform.runs(job, status="succeeded"))
    _, second, third = platform.quiet(job)
    assert (second["status"], second["error"]) == (
        "skipped",
        "the CronJob billing/close has already run this time",
    )
    expected = [f"close-{minute}", f"close-{minute + 1}", f"tocsin-{third['runId'].removeprefix('run_')}-1"]
    owners = [pod["metadata"]["ownerReferences"][0]["name"] for pod in team.cluster.items("billing", "pods")]
    assert [name for name in owners if name != f"close-{minute - 1}"] == expected
