"""The Job of an attempt, the reading of its log, and the worker's settings."""

from __future__ import annotations

import asyncio
import copy
from uuid import uuid4

import pytest

from tocsin.config.settings import load
from tocsin.errors import InvalidError
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Claimed, Lease
from tocsin_tasks.kubernetes.access import read_access
from tocsin_tasks.kubernetes.manifest import attempt_of, job_manifest
from tocsin_tasks.kubernetes.pod_log import PodLog

CLAIMED = Claimed(
    lease=Lease(key=RunKey(uuid4(), 1_800_000_000_000_000), attempt=1000, token=uuid4()),
    job_name="close",
    task={},
    retry_policy={},
    timeout=9.5,
    blocks_others=False,
    cancel_requested=False,
    lateness=0,
)


def test_manifest_extends_the_template_without_changing_it():
    env = [{"name": "TOCSIN_JOB", "value": "other"}, {"name": "KEY", "value": "$(TOCSIN_RUN_ID)"}]
    spec = {
        "restartPolicy": "OnFailure",
        "initContainers": [{"name": "a"}],
        "containers": [{"name": "b", "env": env}],
    }
    template = {"metadata": {"labels": {"app": "shop"}}, "spec": spec}
    original = copy.deepcopy(template)
    job = job_manifest(CLAIMED, template)
    name, pod = job["metadata"]["name"], job["spec"].pop("template")
    assert template == original
    assert name == f"tocsin-{str(CLAIMED.lease.key)[4:]}-1000"
    assert len(name) <= 63
    assert job["spec"] == {"backoffLimit": 0, "activeDeadlineSeconds": 70, "ttlSecondsAfterFinished": 3600}
    assert pod["metadata"]["labels"] == {"app": "shop", "tocsin.attempt": name}
    assert pod["spec"]["restartPolicy"] == "Never"
    assert {"name": "TOCSIN_JOB", "value": "close"} in pod["spec"]["initContainers"][0]["env"]
    assert pod["spec"]["containers"][0]["env"] == [*pod["spec"]["initContainers"][0]["env"], env[1]]


def test_job_of_a_cron_job_has_its_metadata():
    metadata = {"labels": {"cost-center": "7", "tocsin.attempt": "x"}, "annotations": {"team": "billing"}}
    cron_job = {"metadata": {"name": "close", "uid": "1"}, "spec": {"jobTemplate": {"metadata": metadata}}}
    job = job_manifest(CLAIMED, {"spec": {"containers": [{"name": "a"}]}}, cron_job)["metadata"]
    assert attempt_of(job["name"]) == (CLAIMED.lease.key, 1000)
    assert job["labels"] == {
        "cost-center": "7",
        "tocsin.attempt": job["name"],
        "app.kubernetes.io/managed-by": "tocsin",
    }
    assert job["annotations"] == {"team": "billing", "tocsin.job": "default/close"}
    assert job["ownerReferences"] == [
        {"apiVersion": "batch/v1", "kind": "CronJob", "name": "close", "uid": "1"}
    ]


def test_log_drops_repeated_lines_and_waits_for_the_end_of_a_line():
    log, queries = PodLog(CLAIMED, 1000), []
    first, second = b"2027-01-01T08:00:01.100000000+08:00 same\n", b"2027-01-01T08:00:01.200000000+08:00 same"

    def read(text, has_ended):
        async def fetch(**query):
            queries.append(query.get("sinceTime"))
            return text

        log.add({"main": asyncio.run(log.read("main", fetch, has_ended=has_ended))}, with_names=False)

    read(first + second[:-2], False)
    read(first + second, True)
    assert queries == [None, "2027-01-01T00:00:01Z"]
    assert log.output().content == b"same\nsame\n"


@pytest.mark.parametrize(
    ("values", "variable"),
    [
        ({"kubernetes_url": "localhost:8001"}, "URL"),
        ({"kubernetes_url": "in-cluster"}, "URL"),
        ({"kubernetes_token_file": "/nonexistent/token"}, "TOKEN_FILE"),
        ({"kubernetes_token_file": __file__}, "TOKEN_FILE"),
        ({"kubernetes_ca_file": __file__}, "CA_FILE"),
    ],
)
def test_wrong_setting_is_named(values, variable, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    values = {"kubernetes_url": "http://127.0.0.1:8001"} | values
    with pytest.raises(InvalidError) as raised:
        read_access(load(database_url="postgresql://localhost/x", broker_url="redis://localhost", **values))
    assert raised.value.problems[0].pointer == f"TOCSIN_KUBERNETES_{variable}"


def test_only_sidecars_keep_their_restart_policy():
    rules = {"restartPolicy": "OnFailure", "restartPolicyRules": [{"action": "Restart"}]}
    spec = {
        "initContainers": [{"name": "proxy", "restartPolicy": "Always"}, {"name": "setup", **rules}],
        "containers": [{"name": "main", "restartPolicy": "Always"}],
    }
    pod = job_manifest(CLAIMED, {"spec": spec})["spec"]["template"]["spec"]
    restarts = {
        item["name"]: [name for name in item if name.startswith("restart")]
        for item in (*pod["initContainers"], *pod["containers"])
    }
    assert restarts == {"proxy": ["restartPolicy"], "setup": [], "main": []}
