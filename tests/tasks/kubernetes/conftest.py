"""One cluster for the long tests of this directory. Workers have only the rights that the Helm chart gives them."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator

import pytest
import yaml

from tests.ops.installation.test_helm_chart import CHART, REQUIRED
from tests.ops.installation.tools import helm
from tests.support.kubernetes import KubernetesCluster, poll
from tests.support.platform import Platform
from tests.tasks.kubernetes.team import Team

# Pod Security is enforced only in `billing`; the team is trusted only in `trusted`.
NAMESPACES = ("billing", "open", "trusted")
GRANTS = [{"namespace": name, "trusted": name == "trusted"} for name in (*NAMESPACES, "tocsin", "no-role")]


@pytest.fixture(scope="package")
def kubernetes(tmp_path_factory) -> Iterator[KubernetesCluster]:
    with KubernetesCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        for name in (*NAMESPACES, "tocsin"):
            cluster.kubectl("create", "namespace", name)
            poll(lambda name=name: cluster.items(name, "serviceaccounts"))
        cluster.kubectl("label", "namespace", "billing", "pod-security.kubernetes.io/enforce=baseline")
        options = [
            "--namespace=tocsin",
            REQUIRED,
            f"--set=pools.default.namespaces={{{','.join(NAMESPACES)}}}",
        ]
        command = [helm(3), "template", "tocsin", CHART, "--show-only=templates/roles.yaml", *options]
        for item in yaml.safe_load_all(subprocess.run(command, capture_output=True, check=True).stdout):
            cluster.apply(item, namespace=item["metadata"].get("namespace", "tocsin"))
        token = cluster.kubectl(
            "create", "token", "tocsin-worker-default", "--namespace=tocsin", "--duration=24h"
        )
        (cluster.directory / "worker-token").write_text(token)
        yield cluster


def worker_settings(kubernetes: KubernetesCluster) -> dict[str, str]:
    return {
        "TOCSIN_KUBERNETES_URL": kubernetes.url,
        "TOCSIN_KUBERNETES_TOKEN_FILE": str(kubernetes.directory / "worker-token"),
        "TOCSIN_KUBERNETES_CA_FILE": str(kubernetes.ca_file),
    }


@pytest.fixture
def team(database_url, rabbitmq_vhost, kubernetes, tmp_path) -> Iterator[Team]:
    """Provide a platform with a node, whose workers use the cluster."""
    policy = tmp_path / "policy.json"
    policy.write_text(json.dumps({"kubernetes": {"teams": {"default": GRANTS}}}))
    env = {"TOCSIN_POLICY_FILE": str(policy), **worker_settings(kubernetes)}
    with Platform(database_url, rabbitmq_vhost, **env) as platform:
        platform.node()
        yield Team(platform, kubernetes, tmp_path)
    for name in NAMESPACES:
        for resource in ("cronjobs", "jobs"):
            path = f"/apis/batch/v1/namespaces/{name}/{resource}"
            kubernetes.api.delete(path, params={"propagationPolicy": "Background"}).raise_for_status()
    poll(lambda: not any(kubernetes.items(name, "pods") for name in NAMESPACES))
