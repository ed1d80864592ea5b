"""Documents and namespaces that the API accepts, and the flags of `job create`."""

from __future__ import annotations

import json

import pytest

from tests.support.platform import Platform
from tocsin.errors import InvalidError
from tocsin.model.problems import parse_job
from tocsin.model.tasks.target import describe_target
from tocsin_cli import main

POD = {"spec": {"containers": [{"name": "main", "image": "close:1"}]}}


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({}, "kubernetes_source"),
        ({"template": POD, "cronJob": "close"}, "kubernetes_source"),
        ({"cronJob": "../close"}, "kubernetes_name"),
        ({"cronJob": "close", "namespace": "Billing"}, "kubernetes_name"),
        ({"template": POD["spec"]}, "kubernetes_template"),
        ({"template": {"spec": {"containers": []}}}, "kubernetes_template"),
        ({"template": {"spec": {"containers": [{"name": "a", "env": {"A": "1"}}]}}}, "kubernetes_template"),
        ({"template": POD | {"metadata": {"labels": ["a"]}}}, "kubernetes_template"),
        ({"template": {"spec": {"containers": [{"name": "a", "args": ["${secret:db}"]}]}}}, "secret_place"),
    ],
)
def test_invalid_task_is_refused(fields, code):
    with pytest.raises(InvalidError) as raised:
        parse_job({"name": "close", "task": {"kubernetes": {"namespace": "billing", **fields}}})
    assert [problem.code for problem in raised.value.problems] == [code]


@pytest.mark.slow
def test_api_applies_the_policy_to_jobs_from_flags(database_url, tmp_path, capsys):
    teams = {"default": [{"namespace": "billing"}, {"namespace": "tocsin"}], "other": [{"namespace": "shop"}]}
    (policy := tmp_path / "policy.json").write_text(json.dumps({"kubernetes": {"teams": teams}}))
    env = {"TOCSIN_POLICY_FILE": str(policy), "TOCSIN_KUBERNETES_OWN_NAMESPACE": "tocsin"}
    with Platform(database_url, "redis://127.0.0.1:1", **env) as platform:

        def create(name, *flags):
            main.run(
                ["job", "create", name, "--kubernetes", *flags, "--server", str(platform.client.base_url)]
            )
            response = platform.client.get(f"/jobs/name:{name}")
            return (
                describe_target(response.json()["task"]) if response.is_success else capsys.readouterr().err
            )

        assert create("linked", "billing", "--cronjob", "close") == "CronJob billing/close"
        assert create("own", "billing", "--pod", json.dumps(POD)) == "close:1 in billing"
        assert "kubernetes.teams.default" in create("foreign", "shop", "--cronjob", "close")
        assert "tocsin itself runs" in create("inside", "tocsin", "--cronjob", "close")


def test_dev_server_needs_a_cluster_for_its_namespaces(monkeypatch, capsys):
    monkeypatch.delenv("TOCSIN_KUBERNETES_URL", raising=False)
    assert main.run(["dev", "--kubernetes-namespace", "billing"]) == 2
    assert "needs TOCSIN_KUBERNETES_URL" in capsys.readouterr().err
