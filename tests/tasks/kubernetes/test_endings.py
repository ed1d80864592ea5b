"""Every way in which a pod ends or fails to start, on a real cluster."""

from __future__ import annotations

import pytest

from tests.support.kubernetes import poll
from tests.tasks.kubernetes.team import FOREVER, UNTIL_RELEASED, container, template
from tocsin.config.settings import Settings
from tocsin_tasks.execution.live_log import LINE_OVERHEAD

pytestmark = pytest.mark.long
# Half of the limit each for the beginning, the samples and the end.
MAX_LINES = 1.5 * Settings.model_fields["output_limit"].default / LINE_OVERHEAD


@pytest.fixture(autouse=True)
def worker(team):
    return team.platform.worker()


def test_success_has_variables_secrets_and_log(team):
    team.cluster.kubectl(
        "create", "secret", "generic", "db", "--namespace=billing", "--from-literal=PASSWORD=pw"
    )
    script = "echo $TOCSIN_RUN_ID $TOCSIN_ATTEMPT $PASSWORD '$${secret:x}'; printf 'Grüße\\0 without end'"
    run_id = team.start(template(container(script, envFrom=[{"secretRef": {"name": "db"}}])))
    assert team.end(run_id) == ("succeeded", "")
    assert team.log(run_id) == [f"{run_id} 1 pw ${{secret:x}}", "Grüße\ufffd without end"]
    [job] = team.objects(run_id, "jobs")
    assert team.log(run_id, "tocsin")[0] == f"[Job billing/{job['metadata']['name']}]"


def test_failures_of_containers(team):
    hungry = container("exec tail /dev/zero", resources={"limits": {"memory": "32Mi"}})
    exit_code = team.start(template("echo no; exit 3"))
    memory = team.start(template(hungry))
    missing = team.start(template(container("", command=["/nowhere"])))
    init = team.start(template("echo never", initContainers=[container("echo locked; exit 4", "migrate")]))
    second = team.start(template("echo fine", container("exit 5", "upload")))
    assert team.end(exit_code) == ("exit_code", "the container main ended with exit code 3")
    assert team.output(exit_code) == "no\n"
    assert team.end(memory)[0] == "out_of_memory"
    reason, error = team.end(missing)
    assert reason == "exit_code"
    assert "exit code 127" in error
    assert "/nowhere" in error
    assert team.end(init) == ("exit_code", "the container migrate ended with exit code 4")
    assert team.output(init) == "[migrate] locked\n"
    assert team.end(second) == ("exit_code", "the container upload ended with exit code 5")


def test_each_attempt_has_its_own_job(team):
    job = {"retryPolicy": {"maxAttempts": 2, "initial": "1s"}}
    run_id = team.start(template("echo try $TOCSIN_ATTEMPT; [ $TOCSIN_ATTEMPT = 2 ]"), job)
    assert team.end(run_id) == ("succeeded", "")
    assert team.log(run_id) == ["try 1", "try 2"]
    assert len(team.objects(run_id, "jobs")) == 2


def test_pods_that_never_start_fail_with_the_cause(team):
    settings = [{"name": "settings", "configMap": {"name": "absent"}}]
    mount = [{"name": "settings", "mountPath": "/settings"}]
    cases = [
        (template(container("", image="tests.invalid/absent:1")), "image_pull", "tests.invalid/absent:1"),
        (
            template(container("", envFrom=[{"secretRef": {"name": "absent"}}])),
            "engine",
            'secret "absent" not found',
        ),
        (
            template(container("", volumeMounts=mount), volumes=settings),
            "engine",
            'configmap "absent" not found',
        ),
        (template(container("", resources={"requests": {"cpu": "900"}})), "engine", "Insufficient cpu"),
        (template("", serviceAccountName="absent"), "engine", 'serviceaccount "absent" not found'),
        (template("", hostPID=True), "engine", "violates PodSecurity"),
    ]
    runs = [team.start(pod, startTimeout="30s") for pod, _, _ in cases]
    for run_id, (_, expected_reason, cause) in zip(runs, cases, strict=True):
        reason, error = team.end(run_id)
        assert reason == expected_reason, error
        assert "did not start within 30 s" in error
        assert cause in error
        assert any(cause in line for line in team.log(run_id, "tocsin"))
        assert team.objects(run_id, "jobs") == team.objects(run_id, "pods") == []


def test_misspelled_field_is_refused(team):
    reason, error = team.end(team.start(template(container("true", comand=["false"]))))
    assert reason == "bad_task"
    assert 'unknown field "spec.template.spec.containers[0].comand"' in error


def test_sidecars_do_not_decide(team):
    sidecar = 'Object.spec.containers{name: "proxy", image: object.spec.containers[0].image}'
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule], "objectSelector": {"matchLabels": {"mesh": "on"}}},
        "reinvocationPolicy": "Never",
        "mutations": [
            {
                "patchType": "ApplyConfiguration",
                "applyConfiguration": {
                    "expression": f"Object{{spec: Object.spec{{containers: [{sidecar}]}}}}"
                },
            }
        ],
    }
    head = {"apiVersion": "admissionregistration.k8s.io/v1beta1", "metadata": {"name": "mesh"}}
    team.cluster.apply(
        head | {"kind": "MutatingAdmissionPolicy", "spec": policy},
        head | {"kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "mesh"}},
    )
    meshed = template("echo done") | {"metadata": {"name": "probe", "labels": {"mesh": "on"}}}
    probe = "/api/v1/namespaces/billing/pods?dryRun=All"
    poll(
        lambda: (
            len(team.cluster.api.post(probe, json=meshed).json().get("spec", {}).get("containers", ())) == 2
        )
    )
    injected = team.start(meshed)
    native = team.start(
        template("echo done", initContainers=[container("sleep 9999", "proxy", restartPolicy="Always")])
    )
    assert team.end(injected) == team.end(native) == ("succeeded", "")
    assert (team.output(injected), team.output(native)) == ("done\n", "[main] done\n")
    assert team.objects(injected, "jobs") == team.objects(injected, "pods") == []


@pytest.mark.gate
def test_evicted_pod_is_retried_although_it_exits_with_0(team):
    job = {"retryPolicy": {"maxAttempts": 2, "initial": "1s"}}
    run_id = team.start(template(f"[ $TOCSIN_ATTEMPT = 2 ] && exit; {FOREVER}"), job)
    team.wait_for_line(run_id, "started")
    name = team.objects(run_id, "pods")[0]["metadata"]["name"]
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    team.cluster.api.post(
        f"/api/v1/namespaces/billing/pods/{name}/eviction", json=eviction
    ).raise_for_status()
    run = team.platform.wait_for_end(run_id)
    assert (run["status"], run["attempt"], run["attempts"][0]["reason"]) == ("succeeded", 2, "engine")


def test_timeout_and_cancel_end_when_the_pod_is_gone(team):
    stubborn = template("echo started; exec sleep 9999", terminationGracePeriodSeconds=15)
    timed_out = team.start(stubborn, {"timeout": "25s", "retryPolicy": {"maxAttempts": 1, "total": "25s"}})
    cancelled = team.start(template(FOREVER))
    team.wait_for_line(cancelled, "started")
    team.platform.client.post(f"/runs/{cancelled}/cancel").raise_for_status()
    assert team.end(cancelled)[0] == "cancelled"
    assert team.objects(cancelled, "jobs") == team.objects(cancelled, "pods") == []
    assert team.end(timed_out) == ("timeout", "the pod exceeded the timeout of 25 s")
    assert team.objects(timed_out, "jobs") == team.objects(timed_out, "pods") == []
    assert team.output(timed_out) == "started\n"


@pytest.mark.gate
def test_deadline_of_the_pod_and_deletion_of_the_job(team):
    limited = team.start(template(FOREVER, activeDeadlineSeconds=10))
    deleted = team.start(template(FOREVER))
    team.wait_for_line(deleted, "started")
    team.cluster.kubectl(
        "delete", "job", "--namespace=billing", team.objects(deleted, "jobs")[0]["metadata"]["name"]
    )
    assert team.end(deleted) == ("engine", "the Job was deleted from outside")
    reason, error = team.end(limited)
    assert reason == "engine"
    assert "DeadlineExceeded" in error


def test_flood_keeps_beginning_and_end(team):
    script = "echo first; seq -w 150000; head -c 100000 /dev/zero | tr '\\0' x; echo; echo last"
    # The container runtime may drop output that it has not read when the program exits.
    flood = team.start(team.gated(f"{script}; {UNTIL_RELEASED}"), namespace="trusted")
    abrupt = team.start(template(script))
    poll(lambda: team.objects(flood, "pods", "trusted"))
    poll(lambda: _last_line(team, flood, "trusted") == "last\n")
    team.release()
    output, lines = team.output(flood), team.log(flood)
    assert output.startswith("first\n000001\n")
    assert output.endswith("xxx\nlast\n")
    assert "left out" in output
    assert (lines[0], lines[-1]) == ("first", "last")
    assert len(set(lines)) == len(lines) < MAX_LINES
    # tocsin ends a line that the runtime has cut off.
    assert team.output(abrupt).endswith(_last_line(team, abrupt, "billing").removesuffix("\n") + "\n")


def _last_line(team, run_id, namespace):
    name = team.objects(run_id, "pods", namespace)[0]["metadata"]["name"]
    return team.cluster.api.get(f"/api/v1/namespaces/{namespace}/pods/{name}/log?tailLines=1").text


def test_endless_flood_is_sampled_and_can_be_cancelled(team):
    flood = team.start(template(container("exec yes", resources={"limits": {"cpu": "200m"}})))
    team.wait_for_line(flood, "y")
    assert team.end(team.start(template("true"))) == ("succeeded", "")
    team.platform.client.post(f"/runs/{flood}/cancel").raise_for_status()
    assert team.end(flood)[0] == "cancelled"
    assert len(team.log(flood)) < MAX_LINES
