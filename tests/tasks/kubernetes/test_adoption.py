"""Jobs outlive their workers and the API server, and are never duplicated."""

from __future__ import annotations

import pytest

from tests.support.kubernetes import poll
from tests.tasks.kubernetes.team import FOREVER, UNTIL_RELEASED, template

pytestmark = pytest.mark.long
COUNTING = "n=0; until [ -e /gate/open ]; do n=$((n + 1)); echo $n; sleep 0.5; done; echo end"


def test_20_jobs_survive_killed_and_drained_workers(team):
    platform = team.platform
    worker = platform.worker()
    runs = [team.start(team.gated(f"{COUNTING}; exit {code}"), namespace="trusted") for code in range(20)]
    poll(lambda: team.cluster.items("trusted", "jobs"))
    for stop in ("kill", "terminate", "kill", "terminate"):
        getattr(worker, stop)()
        counts = {run_id: len(team.log(run_id)) for run_id in runs}
        worker = platform.worker()
        for run_id, count in counts.items():
            poll(lambda run_id=run_id, count=count: len(team.log(run_id)) > count)
    worker.kill()
    team.release()
    poll(lambda: all(pod["status"]["phase"] != "Running" for pod in team.cluster.items("trusted", "pods")))
    platform.worker()
    for code, run_id in enumerate(runs):
        failure = ("exit_code", f"the container main ended with exit code {code}")
        assert team.end(run_id) == (failure if code else ("succeeded", ""))
        lines = team.log(run_id)
        assert lines == [*map(str, range(1, len(lines))), "end"] == team.output(run_id).splitlines()
        assert platform.run(run_id)["attempt"] == 1
    assert len(team.cluster.items("trusted", "pods")) == 20


def test_attempts_wait_for_the_api_server(team):
    worker = team.platform.worker()
    running = team.start(team.gated(f"echo before; {UNTIL_RELEASED}; echo after"), namespace="trusted")
    team.wait_for_line(running, "before")
    with team.cluster.without_api_server():
        new = team.start(template("echo new"))
        team.release()
        worker.wait_for_line("kubernetes_start_delayed")
        team.wait_for_line(running, "no response from the API server", "tocsin")
    assert team.end(running) == team.end(new) == ("succeeded", "")
    assert (team.log(running), team.log(new)) == (["before", "after"], ["new"])


def test_cluster_ends_a_job_without_worker(team):
    worker = team.platform.worker()
    run_id = team.start(template(FOREVER), {"timeout": "20s"})
    team.wait_for_line(run_id, "started")
    worker.kill()
    poll(lambda: not team.objects(run_id, "pods"))
    team.platform.worker()
    assert team.end(run_id) == ("engine", "Kubernetes ended the Job at its activeDeadlineSeconds")
    assert team.log(run_id) == ["started"]


def test_timeout_counts_from_the_creation_of_the_job(team):
    worker = team.platform.worker()
    run_id = team.start(template("echo started; sleep 20; echo late; sleep 15"), {"timeout": "20s"})
    team.wait_for_line(run_id, "started")
    worker.terminate()
    name = team.objects(run_id, "pods")[0]["metadata"]["name"]
    poll(lambda: "late" in team.cluster.api.get(f"/api/v1/namespaces/billing/pods/{name}/log").text)
    team.platform.worker()
    assert team.end(run_id) == ("timeout", "the pod exceeded the timeout of 20 s")


def test_job_that_was_removed_without_worker_is_not_created_again(team):
    worker = team.platform.worker()
    run_id = team.start(template(FOREVER))
    team.wait_for_line(run_id, "started")
    worker.terminate()
    team.cluster.kubectl("delete", "jobs", "--all", "--namespace=billing")
    team.platform.worker()
    assert team.end(run_id) == ("engine", "the Job was deleted while the run had no worker")


@pytest.mark.gate
@pytest.mark.parametrize("is_pod_gone", [False, True])
def test_deleted_pod_that_exits_with_0_fails_although_its_job_completes(team, is_pod_gone):
    worker = team.platform.worker()
    stopped, finished = (
        team.start(template(FOREVER)),
        team.start(team.gated(UNTIL_RELEASED), namespace="trusted"),
    )
    team.wait_for_line(stopped, "started")
    poll(lambda: [pod["status"]["phase"] for pod in team.cluster.items("trusted", "pods")] == ["Running"])
    worker.terminate()

    def pods():
        return team.cluster.items("billing", "pods") + team.cluster.items("trusted", "pods")

    def is_judged():
        """A failed attempt ends only when the controllers have removed its Job."""
        is_deleted = "deletionTimestamp" in team.objects(stopped, "jobs")[0]["metadata"]
        return is_deleted or team.platform.run(stopped)["finishedAt"]

    with team.cluster.without_controllers():
        team.release()
        poll(lambda: pods()[1]["status"]["phase"] == "Succeeded")
        for namespace in ("billing", "trusted"):
            team.cluster.kubectl("delete", "pods", "--all", "--wait=false", f"--namespace={namespace}")
        # The Job's finalizer keeps a pod after the kubelet's last request.
        poll(lambda: pods()[0]["metadata"]["deletionGracePeriodSeconds"] == 0)
        if not is_pod_gone:
            team.platform.worker()
            poll(is_judged)
    if is_pod_gone:
        poll(lambda: not pods() and team.objects(stopped, "jobs")[0]["status"].get("succeeded"))
        team.platform.worker()
    assert team.end(stopped) == ("engine", "the pod was evicted or deleted")
    assert team.end(finished) == ("succeeded", "")
