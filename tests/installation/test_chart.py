"""The Helm chart: rendered, validated against schemas, and its query and its wait for the schema executed.

No API server is available, so installation and upgrades are not tested.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import psycopg
import pytest
import yaml

from platform_e2e.platform import Platform
from support.databases import libpq
from support.receiver import Receiver
from tocsin.config.settings import unknown
from tocsin.security.operator_policy import OperatorPolicy

from .conftest import ROOT, Tocsin
from .tools import helm, python_packages

pytestmark = pytest.mark.slow  # downloads Helm and the schemas of Kubernetes

CHART = ROOT / "ops/helm/tocsin"
FULL = Path(__file__).with_name("values.yaml")
REQUIRED = "--set=image=registry.example.com/tocsin:0.1.0,secret=tocsin"
# Group of a custom resource → its models. The models ignore unknown fields, hence the comparison.
VALIDATE = """
import json, sys
import kubernetes_validate
from cloudcoil.models.keda import v1alpha1 as keda
from cloudcoil.models.prometheus_operator import v1 as prometheus
custom = {"keda.sh/v1alpha1": keda, "monitoring.coreos.com/v1": prometheus}
for document in json.load(sys.stdin):
    if models := custom.get(document["apiVersion"]):
        model = getattr(models, document["kind"]).model_validate(document)
        assert json.loads(model.model_dump_json(by_alias=True, exclude_unset=True)) == document, document
    else:
        for version in sys.argv[1:]:
            kubernetes_validate.validate(document, version, strict=True)
"""
BUILT_IN = """
import json, sys
import kubernetes_validate
for document in json.load(sys.stdin):
    if document["apiVersion"].partition("/")[0] not in ("keda.sh", "monitoring.coreos.com"):
        kubernetes_validate.validate(document, sys.argv[1], strict=True)
"""
Objects = dict[tuple[str, str], dict[str, Any]]


def _helm(*options: str, major: int = 3) -> subprocess.CompletedProcess[str]:
    command = [str(helm(major)), "template", "tocsin", str(CHART), *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*options: str, major: int = 3) -> Objects:
    """Return the rendered objects by kind and name."""
    done = _helm(*options, major=major)
    assert done.returncode == 0, done.stderr
    documents = [document for document in yaml.safe_load_all(done.stdout) if document]
    objects = {(each["kind"], each["metadata"]["name"]): each for each in documents}
    assert len(objects) == len(documents)
    return objects


def _validate(code: str, objects: Objects, tools: Path, *versions: str) -> None:
    command = [sys.executable, "-c", code, *versions]
    text = json.dumps(list(objects.values()))
    environment = {"PYTHONPATH": str(tools)}
    done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]


def _pod(objects: Objects, kind: str, name: str) -> dict[str, Any]:
    pod: dict[str, Any] = objects[kind, name]["spec"]["template"]["spec"]
    return pod


def _env(pod: dict[str, Any]) -> dict[str, str]:
    return {each["name"]: each.get("value", "") for each in pod["containers"][0]["env"]}


@pytest.fixture(scope="module")
def full() -> Objects:
    """The objects of the example with every value."""
    return render(f"--values={FULL}")


def test_the_built_in_objects_are_valid(full: Objects) -> None:
    _validate(BUILT_IN, full, python_packages("kubernetes-validate==1.37.0"), "1.37")


def test_both_versions_of_helm_render_the_same_valid_objects() -> None:
    packages = (
        "kubernetes-validate==1.37.0",
        "cloudcoil-models-keda",
        "cloudcoil-models-prometheus-operator",
    )
    for options in (REQUIRED, f"--values={FULL}"):
        objects = render(options)
        assert objects == render(options, major=4)
        _validate(VALIDATE, objects, python_packages(*packages), *(f"1.{minor}" for minor in range(27, 38)))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("secret=x", "image is required"),
        ("image=x", "secret is required"),
        ("image=x,secret=x,replica.api=3", "replica"),
        ("image=x,secret=x,pools.default.slot=3", "slot"),
        ("image=x,secret=x,pod.containers[0].name=x", "containers"),
    ],
)
def test_wrong_values_are_named(options: str, message: str) -> None:
    done = _helm(f"--set={options}")
    assert done.returncode != 0
    assert message in done.stderr


def test_pods_have_the_settings_of_their_values(full: Objects) -> None:
    settings = full["ConfigMap", "tocsin"]["data"]
    assert settings["TOCSIN_BODY_LIMIT"] == "1048576"
    assert json.loads(settings["TOCSIN_OIDC_ROLES"]) == {"developers": "web:editor"}
    policy = yaml.safe_load(full["ConfigMap", "tocsin-policy"]["data"]["policy.yaml"])
    OperatorPolicy.model_validate(policy)

    worker = _pod(full, "Deployment", "tocsin-worker-default")
    assert _env(worker)["TOCSIN_WORKER_SLOTS"] == "200"
    assert worker["terminationGracePeriodSeconds"] == int(_env(worker)["TOCSIN_DRAIN_TIMEOUT"]) + 35 == 3635
    assert "replicas" not in full["Deployment", "tocsin-worker-default"]["spec"], "the autoscaler sets it"
    assert full["Deployment", "tocsin-worker-fixed"]["spec"]["replicas"] == 3
    assert ("ScaledObject", "tocsin-worker-fixed") not in full

    pods = [
        each["spec"]["template"]["spec"] for each in full.values() if each["kind"] in ("Deployment", "Job")
    ]
    assert len(pods) == 6
    names = {name for pod in pods if "env" in pod["containers"][0] for name in _env(pod)} | settings.keys()
    assert [warning for name in names if (warning := unknown(name))] == []
    assert all(pod["imagePullSecrets"] == [{"name": "registry"}] for pod in pods)


def test_a_new_image_makes_a_new_migration_and_replicas_do_not() -> None:
    def job(*options: str) -> str:
        return next(name for kind, name in render(REQUIRED, *options) if kind == "Job")

    assert job() == job("--set=replicas.api=5,pools.default.max=50")
    assert job() != job("--set=image=registry.example.com/tocsin:0.2.0")


def test_processes_wait_while_the_schema_is_behind(full: Objects, tmp_path: Path) -> None:
    """The loop of the init container continues only at exit code 1; the next test shows what has which code."""
    program = tmp_path / "tocsin"
    program.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\nread code <{tmp_path}/code\n'
                       f'echo 6 >{tmp_path}/code\nexit $code\n')  # fmt: skip
    program.chmod(0o755)
    (tmp_path / "code").write_text("1\n")
    (container,) = _pod(full, "Deployment", "tocsin-beat")["initContainers"]
    subprocess.run(container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=True, timeout=60)
    assert (tmp_path / "calls").read_text() == "db check\n" * 2


def test_exit_codes_of_the_schema_check(
    tocsin: Tocsin, new_database: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    older, current, later = (new_database() for _ in range(3))
    for url, revision in ((older, "0001"), (later, "9999")):
        with psycopg.connect(libpq(url)) as connection:
            connection.execute("UPDATE alembic_version SET version_num = %s", [revision])
    codes = {new_database(migrated=False): 1, older: 1, current: 0, later: 0, f"{current}_absent": 6}
    for url, code in codes.items():
        monkeypatch.setenv("TOCSIN_DATABASE_URL", libpq(url))
        assert tocsin("db", "check")[0] == code


class Backlog:
    """Runs in a migrated database, and the chart's query for a pool."""

    def __init__(self, connection: psycopg.Connection[Any], objects: Objects) -> None:
        self._connection, self._objects, self._count = connection, objects, 0

    def add(
        self, pool: str, status: str, *, kind: str = "http", owner: str | None = None, **held: bool
    ) -> None:
        """Add a job with one run. `limited`: held by its overlap policy; `needs_permit`: by a quota."""
        self._count += 1
        key = (1, UUID(int=self._count))
        self._connection.execute(
            "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, task_kind, tier, timeout_us,"
            " overlap, max_running, queue_limit, pool) VALUES (%s, %s, 'default', %s, '', '{}', %s, 'default', 1, 'allow', 1, 1, %s)",
            (*key, f"job-{self._count}", kind, pool),
        )
        self._connection.execute(
            "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind,"
            " lease_owner, limited) VALUES (%s, %s, now(), %s, 'schedule', 1, 'default', %s, %s, %s)",
            (*key, status, kind, owner, held.get("limited", False)),
        )
        if held.get("needs_permit"):
            self._connection.execute(
                "INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate) VALUES (%s, %s, now(), 'default/')",
                key,
            )

    def size(self, pool: str) -> int:
        triggers = self._objects["ScaledObject", f"tocsin-worker-{pool}"]["spec"]["triggers"]
        row = self._connection.execute(triggers[0]["metadata"]["query"].encode()).fetchone()
        assert row is not None
        return int(row[0])


def test_the_scaling_query_counts_the_runs_that_need_workers(full: Objects, database_url: str) -> None:
    with psycopg.connect(libpq(database_url)) as connection:
        backlog = Backlog(connection, full)
        assert backlog.size("default") == 0
        backlog.add("default", "queued")
        backlog.add("default", "running", owner="worker-1")
        backlog.add("default", "running", owner="callback:worker-1")
        backlog.add("default", "succeeded")
        backlog.add("default", "queued", kind="docker")
        backlog.add("flows", "queued", kind="workflow")
        backlog.add("flows", "queued", kind="docker")
        assert (backlog.size("default"), backlog.size("flows")) == (2, 1)

        for _ in range(20):
            backlog.add("default", "waiting", needs_permit=True)
        assert backlog.size("default") == 3, "a backlog held by a quota needs no more workers"
        backlog.add("flows", "waiting", limited=True)
        assert (backlog.size("default"), backlog.size("flows")) == (3, 2)


def test_a_backlog_held_by_a_real_quota_adds_no_workers(
    full: Objects, database_url: str, rabbitmq_vhost: str, receiver: Receiver, tmp_path: Path
) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("quotas: {teams: {default: {runsAtOnce: 2}}}")
    with Platform(database_url, rabbitmq_vhost) as platform:
        platform.node(TOCSIN_POLICY_FILE=str(policy))
        platform.worker()
        job = platform.create("held", f"{receiver.url}/hold")
        for _ in range(30):
            platform.trigger(job)
        count = "SELECT status, count(*) FROM runs GROUP BY status"
        expected = {"running": 2, "waiting": 28}
        platform.wait(lambda: dict(platform.database.execute(count).fetchall()) == expected)
        assert Backlog(platform.database, full).size("default") == 3, "two slots, and one for all that wait"
        receiver.release()
        platform.wait(lambda: Backlog(platform.database, full).size("default") == 0)
