"""Outcomes for states that were recorded on Kubernetes 1.34 and reduced to the fields that matter."""

from __future__ import annotations

import json
from datetime import datetime

import pytest

from tests.support.paths import DATA
from tocsin_tasks.execution.outcome import Succeeded
from tocsin_tasks.kubernetes import verdict


def recorded(name):
    state = json.loads((DATA / "kubernetes_states.json").read_text())[name]
    return state["job"], state["pod"], state["events"]


@pytest.mark.parametrize(
    ("name", "reason", "code", "text"),
    [
        ("exit_3", "exit_code", 3, "main ended with exit code 3"),
        ("out_of_memory", "out_of_memory", 137, "ran out of memory"),
        ("start_error", "exit_code", 127, "/nowhere"),
        ("init_failed", "exit_code", 4, "migrate"),
        ("second_failed", "exit_code", 5, "upload"),
        ("evicted", "engine", None, "EvictionByEvictionAPI"),  # these two exited with 0
        ("pod_deadline", "engine", None, "DeadlineExceeded"),
        ("job_deadline", "engine", None, "activeDeadlineSeconds"),
    ],
)
def test_failure(name, reason, code, text):
    job, pod, _ = recorded(name)
    outcome = verdict.outcome_of(job, pod)
    assert (outcome.failure.reason, outcome.failure.exit_code) == (reason, code)
    assert text in outcome.error
    assert not verdict.has_leftovers(pod)


@pytest.mark.parametrize(
    ("name", "reason", "text"),
    [
        ("creating", "engine", ""),
        ("missing_image", "image_pull", "ImagePullBackOff"),
        ("missing_secret", "engine", "CreateContainerConfigError"),
        ("missing_config_map", "engine", "FailedMount"),
        ("unschedulable", "engine", "FailedScheduling"),
        ("missing_service_account", "engine", "FailedCreate"),
        ("pod_security", "engine", "FailedCreate"),
    ],
)
def test_waiting_pod_has_an_obstacle_and_no_outcome(name, reason, text):
    job, pod, events = recorded(name)
    assert verdict.outcome_of(job, pod) is None
    assert verdict.waiting_since(job, pod) == datetime.fromisoformat(job["metadata"]["creationTimestamp"])
    obstacle = verdict.obstacle(pod, events)
    assert (obstacle[0], obstacle[1].partition(":")[0]) == (reason, text)


@pytest.mark.parametrize("name", ["running", "init_running"])
def test_running_pod_does_not_wait(name):
    job, pod, _ = recorded(name)
    assert verdict.outcome_of(job, pod) is verdict.waiting_since(job, pod) is None


def test_start_timeout_restarts_after_an_init_container():
    job, pod, _ = recorded("init_failed")
    pod["status"]["initContainerStatuses"][0]["state"]["terminated"] |= {
        "exitCode": 0,
        "finishedAt": "2099-01-01T00:00:00Z",
    }
    assert verdict.outcome_of(job, pod) is None
    assert verdict.waiting_since(job, pod).year == 2099


def test_success_stands_with_a_sidecar_and_after_a_later_deletion():
    job, pod, _ = recorded("succeeded")
    assert not verdict.has_leftovers(pod)
    pod["status"]["containerStatuses"].append({"name": "proxy", "state": {"running": {}}})
    pod["metadata"] = {"deletionTimestamp": "2099-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30}
    assert verdict.outcome_of(job, pod) == Succeeded()
    assert verdict.has_leftovers(pod)


def test_eviction_is_recognised_after_the_last_request_of_the_kubelet():
    job, pod, _ = recorded("evicted")
    job["status"]["conditions"] = [{"type": "Complete", "status": "True"}]
    pod["metadata"] = {"deletionTimestamp": "2026-12-27T01:14:24Z", "deletionGracePeriodSeconds": 0}
    pod["status"]["conditions"][0]["lastTransitionTime"] = "2026-12-27T01:14:22Z"
    assert "EvictionByEvictionAPI" in verdict.outcome_of(job, pod).error


def test_deletion_in_the_second_of_the_exit_has_the_error_of_other_deletions():
    job, pod, _ = recorded("succeeded")
    finished_at = verdict.states(pod)["main"]["terminated"]["finishedAt"]
    pod["metadata"] = {"deletionTimestamp": finished_at, "deletionGracePeriodSeconds": 0}
    assert verdict.outcome_of(job | {"status": {}}, pod).error == "the pod was evicted or deleted"


def needs_events(job, pod):
    return verdict.needs_events(verdict.outcome_of(job, pod), pod)


def test_only_the_success_of_a_deleted_pod_needs_events():
    job, pod, _ = recorded("succeeded")
    job["status"]["conditions"] = [{"type": "Complete", "status": "True"}]
    assert not needs_events(job, pod)
    assert needs_events(job, None)
    pod["metadata"] = {"deletionTimestamp": "2099-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0}
    assert needs_events(job, pod)
    assert not needs_events(*recorded("evicted")[:2])


@pytest.mark.parametrize(
    ("pod", "container", "is_interrupted"),
    [
        ("tocsin-7-1-xrbgr", "main", True),
        ("tocsin-7-1-xrbgr", "proxy", False),
        ("tocsin-7-10-xrbgr", "main", False),
    ],
)
def test_only_the_stop_of_an_own_container_is_an_interruption(pod, container, is_interrupted):
    job, _, _ = recorded("succeeded")
    job["metadata"]["name"] = "tocsin-7-1"
    event = {"involvedObject": {"name": pod, "fieldPath": f"spec.containers{{{container}}}"}}
    assert (verdict.interruption(job, [event]) is not None) is is_interrupted
