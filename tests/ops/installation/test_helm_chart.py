"""The Helm chart: rendered, validated against schemas, and its query and its wait for the schema executed.

No API server is available, so installation and upgrades are not tested.
"""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import psycopg
import pytest
import yaml

from tests.ops.installation.conftest import ROOT, Tocsin
from tests.ops.installation.tools import helm, python_packages
from tests.support.databases import libpq
from tests.support.manual import blocks
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.support.run_states import STATE_COLUMNS, state_values
from tocsin import __version__
from tocsin.config.queues import app_release
from tocsin.config.settings import Settings, unknown
from tocsin.model.job import POOL_PATTERN
from tocsin.security.operator_policy import OperatorPolicy

pytestmark = pytest.mark.slow  # downloads Helm and the schemas of Kubernetes

CHART = ROOT / "ops/helm/tocsin"
FULL = Path(__file__).with_name("values.yaml")
REQUIRED = "--set=image=registry.example.com/tocsin:0.2.0,secret=tocsin"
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
GPU_WORKFLOW = """
from tocsin import activity, workflow

@activity(pool="gpu")
def fit() -> None: ...

@workflow
async def train() -> None:
    await fit()
"""
Objects = dict[tuple[str, str], dict[str, Any]]


def _helm(*options: str, major: int = 3, release: str = "tocsin") -> subprocess.CompletedProcess[str]:
    command = [str(helm(major)), "template", release, str(CHART), *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*options: str, major: int = 3, release: str = "tocsin") -> Objects:
    """Return the rendered objects by kind and name."""
    done = _helm(*options, major=major, release=release)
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


@pytest.mark.long
def test_built_in_objects_are_valid(full: Objects) -> None:
    _validate(BUILT_IN, full, python_packages("kubernetes-validate==1.37.0"), "1.37")


@pytest.mark.long
def test_helm_versions_render_the_same_valid_objects() -> None:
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
        ("image=x,secret=x,pools.1x.min=1", "1x"),
        ("image=x,secrets.api=x,secrets.beat=x,secrets.scaler=x", "secrets.worker"),
        ("image=x,secret=x,secrets.node=x", "node"),
        ("image=x,secret=x,resources.api.cpu=1", "cpu"),
        ("image=x,secret=x,ingress.tlsSecret=x", "ingress.host is required"),
        ("image=x,secret=x,settings.TOCSIN_WORKFLOW_SLOTS=many", "TOCSIN_WORKFLOW_SLOTS"),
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


def _containers(objects: Objects, component: str) -> list[dict[str, Any]]:
    """Return all containers of a component's pod, init containers included."""
    (pod,) = (
        item["spec"]["template"]["spec"]
        for (kind, name), item in objects.items()
        if kind in ("Deployment", "Job") and name.startswith(f"tocsin-{component}")
    )
    return [*pod.get("initContainers", []), *pod["containers"]]


@pytest.mark.parametrize(
    ("component", "image", "secrets", "mounts"),
    [
        ("api", "tocsin:0.2.0", ["tocsin", "serving"], []),
        ("beat", "tocsin:0.2.0", ["tocsin", "nodes"], []),
        ("migration", "tocsin:0.2.0", ["tocsin", "nodes"], []),
        ("worker-fixed", "tocsin:0.2.0", ["tocsin", "serving"], []),
        ("worker-flows", "shop:7", ["tocsin", "serving", "shop"], ["models"]),
    ],
)
def test_containers_have_the_image_secrets_and_mounts_of_their_role(
    full: Objects, component: str, image: str, secrets: list[str], mounts: list[str]
) -> None:
    for container in _containers(full, component):
        assert container["image"] == f"registry.example.com/{image}"
        assert [source["secretRef"]["name"] for source in container["envFrom"][1:]] == secrets
        assert [mount["name"] for mount in container["volumeMounts"]] == [
            "tmp",
            "policy",
            "authority",
            *mounts,
        ]
        assert container["resources"]["requests"].keys() == {"cpu", "memory"}


def test_pool_adds_to_the_values_of_all_pods(full: Objects) -> None:
    flows, fixed = (
        full["Deployment", f"tocsin-worker-{pool}"]["spec"]["template"] for pool in ("flows", "fixed")
    )
    assert (flows["metadata"]["labels"]["team"], fixed["metadata"]["labels"]["team"]) == ("shop", "platform")
    assert flows["metadata"]["labels"]["app.kubernetes.io/name"] == "tocsin", "selectors cannot be changed"
    assert flows["metadata"]["annotations"].keys() == {
        "checksum/settings",
        "example.com/logs",
        "example.com/code",
    }
    assert flows["spec"]["nodeSelector"] == {"disk": "ssd", "gpu": "yes"}
    assert fixed["spec"]["nodeSelector"] == {"disk": "ssd"}
    assert [volume["name"] for volume in flows["spec"]["volumes"]] == ["tmp", "policy", "authority", "models"]
    resources = {pool: _containers(full, f"worker-{pool}")[0]["resources"] for pool in ("default", "flows")}
    assert resources == {
        "default": {"requests": {"cpu": "250m", "memory": "1Gi"}, "limits": {"cpu": 2, "memory": "1Gi"}},
        "flows": {"requests": {"cpu": 1, "memory": "320Mi"}, "limits": {"cpu": 2}},
    }
    assert full["ScaledObject", "tocsin-worker-flows"]["spec"]["minReplicaCount"] == 0
    assert full["TriggerAuthentication", "tocsin-database-0"]["spec"]["secretTargetRef"][0]["name"] == "keda"


def test_ingress_exposes_the_api_without_its_metrics(full: Objects) -> None:
    ingress = full["Ingress", "tocsin-api"]["spec"]
    assert ingress["tls"] == [{"hosts": ["tocsin.example.com"], "secretName": "tocsin-tls"}]
    paths = ingress["rules"][0]["http"]["paths"]
    services = {path["path"]: full["Service", path["backend"]["service"]["name"]]["spec"] for path in paths}
    assert services["/"]["selector"]["app.kubernetes.io/component"] == "api"
    assert "selector" not in services["/metrics"]
    assert _containers(full, "api")[-1]["readinessProbe"]["httpGet"]["path"] == "/readyz"


def test_prometheus_rule_has_the_tested_alerts(full: Objects) -> None:
    rule = full["PrometheusRule", "tocsin"]
    assert rule["spec"] == yaml.safe_load((ROOT / "ops/prometheus/alerts.yml").read_text())
    assert rule["metadata"]["labels"]["release"] == "prometheus"


def test_long_names_stay_unique_and_within_the_limits() -> None:
    pools = [f"--set=pools.{'p' * 31}{letter}.min=0" for letter in "ab"]
    first, second = (render(REQUIRED, *pools, release=f"{'r' * 40}-{letter}") for letter in "ab")
    assert first.keys().isdisjoint(second)
    assert max(len(name) for kind, name in first if kind == "ScaledObject") <= 54
    assert max(len(name) for kind, name in first if kind in ("Service", "Job")) <= 63
    assert ("Service", f"{'r' * 28}-t-api") in render(REQUIRED, release="r" * 28), "as with chart 0.1.0"
    assert ("Service", "jobs-api") in render(REQUIRED, "--set=fullnameOverride=jobs", release="r" * 40)


def test_names_that_look_like_booleans_stay_text() -> None:
    deployment = render(REQUIRED, "--set=pools.no.min=1", release="on")["Deployment", "on-tocsin-worker-no"]
    assert deployment["metadata"]["labels"]["app.kubernetes.io/instance"] == "on"


def test_chart_agrees_with_the_program() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (__version__, __version__)
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert list(schema["properties"]["pools"]["patternProperties"]) == [POOL_PATTERN]
    slots = Settings.model_fields["workflow_slots"].default
    workflow_slots = json.loads((CHART / "task_kinds.json").read_text())["slots"]["workflow"]
    assert workflow_slots == {"variable": "TOCSIN_WORKFLOW_SLOTS", "default": slots}


def test_values_of_the_manual_are_valid(tmp_path: Path) -> None:
    options = []
    pages = (ROOT / "docs/operation/kubernetes.md", ROOT / "docs/reference/processes.md")
    for number, text in enumerate(text for page in pages for text in blocks(page, "yml")):
        (tmp_path / f"{number}.yaml").write_text(text)
        options.append(f"--values={tmp_path}/{number}.yaml")
    assert len(options) > 3
    _validate(BUILT_IN, render(REQUIRED, *options), python_packages("kubernetes-validate==1.37.0"), "1.37")


def test_new_image_makes_a_new_migration_and_replicas_do_not() -> None:
    def job(*options: str) -> str:
        return next(name for kind, name in render(REQUIRED, *options) if kind == "Job")

    assert job() == job("--set=replicas.api=5,pools.default.max=50")
    assert job() != job("--set=image=registry.example.com/tocsin:0.3.0")


def test_processes_wait_while_the_schema_is_behind(full: Objects, tmp_path: Path) -> None:
    """The loop of the init container continues only at exit code 1; the next test shows what has which code."""
    program = tmp_path / "tocsin"
    program.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\nread code <{tmp_path}/code\n'
                       f'echo 6 >{tmp_path}/code\nexit $code\n')  # fmt: skip
    program.chmod(0o755)
    (tmp_path / "code").write_text("1\n")
    (container,) = _pod(full, "Deployment", "tocsin-beat")["initContainers"]
    subprocess.run(container["command"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=True, timeout=60)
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
        self,
        pool: str,
        status: str,
        *,
        kind: str = "http",
        suspension: str | None = None,
        release: str | None = None,
        **held: bool,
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
            f"INSERT INTO runs (partition_id, job_id, scheduled_at, {STATE_COLUMNS}, origin, job_version, tier, task_kind,"
            f" suspension, release, limited) VALUES (%s, %s, now(), {state_values(status)}, 'schedule', 1, 'default', %s, %s, %s, %s)",
            (*key, kind, suspension, release, held.get("limited", False)),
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


def test_scaling_query_counts_the_runs_that_need_workers(full: Objects, database_url: str) -> None:
    with psycopg.connect(libpq(database_url)) as connection:
        backlog = Backlog(connection, full)
        assert backlog.size("default") == 0
        backlog.add("default", "queued")
        backlog.add("default", "running")
        backlog.add("default", "running", suspension="callback")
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


def test_each_deployment_is_scaled_for_its_pools_and_its_release(database_url: str, tmp_path: Path) -> None:
    settings = {
        "default": {"TOCSIN_RELEASE": "shop-1"},
        "next": {"TOCSIN_RELEASE": 2.5, "TOCSIN_POOLS": "default, gpu"},
        "plain": {"TOCSIN_POOLS": "default"},
    }
    values = tmp_path / "values.yaml"
    values.write_text(yaml.safe_dump({"pools": {name: {"settings": own} for name, own in settings.items()}}))
    with psycopg.connect(libpq(database_url)) as connection:
        backlog = Backlog(connection, render(REQUIRED, f"--values={values}"))
        for pool, release, scaled in (
            ("default", "shop-1", {"default"}),
            ("default", "2.5", {"next"}),
            ("gpu", "2.5", {"next"}),
            ("default", "named-in-the-image", {"plain"}),
            ("default", None, {"default", "next", "plain"}),
            ("default", app_release("shop"), {"default", "next", "plain"}),
            ("next", None, set()),
        ):
            for status, held in (
                ("queued", {}),
                ("running", {}),
                ("waiting", {"limited": True}),
                ("waiting", {"needs_permit": True}),
            ):
                backlog.add(pool, status, kind="workflow", release=release, **held)
                assert {name for name in settings if backlog.size(name)} == scaled, (pool, release, status)
                connection.rollback()


@pytest.mark.gate
@pytest.mark.long
def test_backlog_held_by_a_real_quota_adds_no_workers(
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


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "workflows", "workers"),
    [
        ("settings.TOCSIN_WORKFLOWS=shop", 224, 2),
        ("pools.default.settings.TOCSIN_WORKFLOWS=shop", 225, 3),
        ("settings.TOCSIN_WORKFLOW_SLOTS=10", 24, 3),
        ("settings.TOCSIN_WORKFLOW_SLOTS=10,pools.default.settings.TOCSIN_WORKFLOW_SLOTS=30", 24, 1),
    ],
)
def test_workflows_fill_four_fifths_of_their_own_slots(
    options: str, workflows: int, workers: int, database_url: str
) -> None:
    objects = render(REQUIRED, f"--set={options}")
    trigger = objects["ScaledObject", "tocsin-worker-default"]["spec"]["triggers"][0]["metadata"]
    with psycopg.connect(libpq(database_url)) as connection:
        backlog = Backlog(connection, objects)
        for _ in range(workflows):
            for kind in ("workflow", "activity", "http"):  # each kind has its own slots
                backlog.add("default", "queued", kind=kind)
        assert math.ceil(backlog.size("default") / int(trigger["targetQueryValue"])) == workers


def test_real_activity_scales_its_own_pool_from_zero(
    database_url: str, rabbitmq_vhost: str, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(GPU_WORKFLOW)
    objects = render(REQUIRED, "--set=settings.TOCSIN_WORKFLOWS=shop,pools.gpu.min=0")
    code = {"TOCSIN_WORKFLOWS": "shop", "PYTHONPATH": str(tmp_path)}
    with Platform(database_url, rabbitmq_vhost) as platform:
        backlog = Backlog(platform.database, objects)

        def wait_for_sizes(default: int, gpu: int) -> None:
            platform.wait(lambda: (backlog.size("default"), backlog.size("gpu")) == (default, gpu))

        platform.node()
        job = platform.client.post(
            "/jobs", json={"name": "train", "task": {"workflow": {"name": "shop.train"}}}
        )
        run = platform.trigger(job.json()["jobId"])
        wait_for_sizes(15, 0)  # one of 140 slots for workflows counts as 15 of the 2,000 slots
        platform.worker(**code)
        wait_for_sizes(0, 15)  # the waiting workflow needs no slot
        platform.worker(TOCSIN_POOLS="gpu", **code)
        assert platform.wait_for_end(run)["status"] == "succeeded"
        wait_for_sizes(0, 0)


def test_pools_have_the_slots_of_any_other_worker() -> None:
    objects = render(REQUIRED, "--set=pools.jobs.min=1")
    for pool in ("default", "jobs"):
        slots = _env(_pod(objects, "Deployment", f"tocsin-worker-{pool}"))["TOCSIN_WORKER_SLOTS"]
        assert int(slots) == Settings.model_fields["worker_slots"].default


def test_only_pools_with_namespaces_get_a_service_account() -> None:
    options = (REQUIRED, "--namespace=ops", "--set=pools.jobs.namespaces={billing,shop}")
    roles = _helm(*options).stdout
    assert roles.count("\nkind: Role\n") == roles.count("\nkind: RoleBinding\n") == 2
    objects = render(REQUIRED, "--namespace=ops", "--set=pools.jobs.namespaces={billing}")
    jobs, default = (_pod(objects, "Deployment", f"tocsin-worker-{pool}") for pool in ("jobs", "default"))
    assert (jobs["serviceAccountName"], jobs["automountServiceAccountToken"]) == ("tocsin-worker-jobs", True)
    assert _env(jobs)["TOCSIN_KUBERNETES_URL"] == "in-cluster"
    assert default["automountServiceAccountToken"] is False
    assert objects["ConfigMap", "tocsin"]["data"]["TOCSIN_KUBERNETES_OWN_NAMESPACE"] == "ops"
    assert "use another namespace" in _helm(*options, "--namespace=shop").stderr


def test_pods_do_not_depend_on_the_entry_point_of_their_image() -> None:
    objects = render(REQUIRED, "--set=pools.default.entrypoint={ddtrace-run}")
    beat, worker = (_pod(objects, "Deployment", f"tocsin-{name}") for name in ("beat", "worker-default"))
    assert beat["containers"][0]["command"] == ["tocsin", "beat"]
    assert worker["containers"][0]["command"] == ["ddtrace-run", "tocsin", "worker"]
    assert worker["initContainers"][0]["command"][:2] == ["ddtrace-run", "sh"]


def test_cron_trigger_of_the_manual_also_counts_with_several_databases(tmp_path: Path) -> None:
    (values,) = [text for text in blocks(ROOT / "docs/operation/kubernetes.md", "yml") if "cron:" in text]
    (tmp_path / "values.yaml").write_text(values + "databases: [A, B]")
    scaler = render(REQUIRED, f"--values={tmp_path / 'values.yaml'}")[
        "ScaledObject", "tocsin-worker-default"
    ]["spec"]
    metadata = {"timezone": "Etc/UTC", "start": "55 * * * *", "end": "5 * * * *", "desiredReplicas": "8"}
    assert scaler["triggers"][-1] == {"type": "cron", "name": "cron", "metadata": metadata}
    assert scaler["advanced"]["scalingModifiers"]["formula"] == "max(shard0 + shard1, cron * 1600)"
