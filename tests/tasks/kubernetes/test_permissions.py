"""The worker's own checks, and the ways to reach a cluster."""

from __future__ import annotations

import json

import pytest

from tests.cli.dev.dev_process import Dev
from tests.support.processes import Process
from tests.tasks.kubernetes.team import template

pytestmark = pytest.mark.long


def test_template_needs_pod_security_or_trust(team):
    team.platform.worker()
    reason, error = team.end(team.start(template("true"), namespace="open"))
    assert reason == "refused"
    assert "does not enforce Pod Security" in error
    assert team.cluster.items("open", "jobs") == []
    assert team.end(team.start(template("true", hostPID=True), namespace="trusted")) == ("succeeded", "")


def test_worker_refuses_what_the_api_has_accepted(team, tmp_path):
    policy = tmp_path / "worker-policy.json"
    teams = {"default": [{"namespace": "tocsin", "trusted": True}], "other": [{"namespace": "billing"}]}
    policy.write_text(json.dumps({"kubernetes": {"teams": teams}}))
    team.platform.worker(TOCSIN_POLICY_FILE=str(policy), TOCSIN_KUBERNETES_OWN_NAMESPACE="tocsin")
    for namespace, detail in (
        ("billing", "may not create Kubernetes Jobs"),
        ("tocsin", "tocsin itself runs"),
    ):
        reason, error = team.end(team.start(template("true"), namespace=namespace))
        assert reason == "refused"
        assert detail in error
        assert team.cluster.items(namespace, "jobs") == []


def test_missing_role_is_reported_in_cluster(team):
    team.platform.worker(
        TOCSIN_KUBERNETES_URL="in-cluster",
        TOCSIN_KUBERNETES_OWN_NAMESPACE="tocsin",
        KUBERNETES_SERVICE_HOST="127.0.0.1",
        KUBERNETES_SERVICE_PORT=str(team.cluster.port),
    )
    reason, error = team.end(team.start(template("true"), namespace="no-role"))
    assert reason == "engine"
    assert 'cannot get resource "jobs"' in error


def test_token_is_read_for_each_request(team, tmp_path):
    token = tmp_path / "token"
    token.write_text("expired")
    team.platform.worker(TOCSIN_KUBERNETES_TOKEN_FILE=str(token))
    assert team.end(team.start(template("true"))) == ("engine", "Kubernetes refused the Job: Unauthorized")
    token.write_text((team.cluster.directory / "worker-token").read_text())
    assert team.end(team.start(template("true"))) == ("succeeded", "")


def test_dev_server_runs_a_job_through_kubectl_proxy(kubernetes, tmp_path, monkeypatch):
    with Process(kubernetes.command("proxy", "--port=0")) as proxy:
        monkeypatch.setenv("TOCSIN_KUBERNETES_URL", "http://" + proxy.wait_for_line(r"serve on (\S+)")[1])
        with Dev(tmp_path, ("--no-sample", "--kubernetes-namespace", "default")) as dev:
            pod = json.dumps(template("echo hello"))
            assert dev.cli("job", "create", "close", "--kubernetes", "default", "--pod", pod).code == 0
            run = dev.json("job", "run", "close", "--wait")
            assert (run["status"], run["output"]["text"]) == ("succeeded", "hello\n")
            assert "tocsin run logs" in dev.cli("run", "get", run["runId"]).out
            refusal = dev.cli("job", "create", "other", "--kubernetes", "billing", "--pod", pod)
            assert "may not create Kubernetes Jobs" in refusal.err
