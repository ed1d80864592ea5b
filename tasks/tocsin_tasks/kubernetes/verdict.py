"""Outcome of an attempt, judged by the state of its Job and pod. Pure.

The containers of the Job's template decide. The Job's own status comes later, and never if a sidecar was injected.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from tocsin.model.policy import Failure
from tocsin.model.status import Reason
from tocsin_tasks.execution.outcome import Failed, Succeeded, failed
from tocsin_tasks.execution.programs import code_text, signal_of
from tocsin_tasks.kubernetes.manifest import Object

NOT_EXECUTABLE = 127  # exit code of shells for a missing program
_IMAGE_REASONS = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
_NORMAL_REASONS = ("ContainerCreating", "PodInitializing")
_POD_REMOVED = "the pod was evicted or deleted"


def outcome_of(job: Object | None, pod: Object | None) -> Succeeded | Failed | None:
    """Return the outcome without output; None while the attempt continues."""
    if job is None:
        return failed(Reason.ENGINE, "the Job was deleted from outside")
    if pod is not None and (outcome := _outcome_of_containers(job, pod)):
        return outcome
    if _condition(job, "Complete") and not (pod and _condition(pod, "DisruptionTarget")):
        return Succeeded()
    if (condition := _condition(job, "FailureTarget", "Failed")) and condition[
        "reason"
    ] == "DeadlineExceeded":
        return failed(Reason.ENGINE, "Kubernetes ended the Job at its activeDeadlineSeconds")
    if pod is None:
        return failed(Reason.ENGINE, _POD_REMOVED) if condition else None
    if "deletionTimestamp" in pod["metadata"] or pod["status"].get("phase") == "Failed":
        cause = _described(_condition(pod, "DisruptionTarget") or pod["status"])
        return failed(Reason.ENGINE, f"Kubernetes ended the pod: {cause}" if cause else _POD_REMOVED)
    return None


def needs_events(outcome: Succeeded | Failed | None, pod: Object | None) -> bool:
    """Return whether the outcome is a success that may be the exit with 0 of a program that was stopped.

    The Job of such a pod can be complete, and the kubelet's last request overwrites the time of the pod's deletion.
    """
    is_deleted = pod is None or "deletionTimestamp" in pod["metadata"]
    return is_deleted and isinstance(outcome, Succeeded)


def interruption(job: Object, events: list[Object]) -> Failed | None:
    """Return the failure if one of the namespace's `Killing` events is about a container of the Job's template."""
    own_paths = {
        f"spec.containers{{{name}}}" for name in _names(job["spec"]["template"]["spec"]["containers"])
    }
    for subject in (event["involvedObject"] for event in events):
        is_own_pod = subject.get("name", "").startswith(f"{job['metadata']['name']}-")
        if is_own_pod and subject.get("fieldPath") in own_paths:
            return failed(Reason.ENGINE, _POD_REMOVED)
    return None


def _outcome_of_containers(job: Object, pod: Object) -> Succeeded | Failed | None:
    if pod["status"].get("reason"):  # the kubelet has ended the pod, so exit codes mean nothing
        return None
    ends = {name: state["terminated"] for name, state in states(pod).items() if _has_ended_itself(pod, state)}
    own_names = _names(job["spec"]["template"]["spec"]["containers"])
    is_complete = all(name in ends for name in own_names)
    for name in _init_steps(pod) + (own_names if is_complete else []):
        if name in ends and ends[name]["exitCode"]:
            return _failure(name, ends[name])
    return Succeeded() if is_complete else None


def _has_ended_itself(pod: Object, state: Object) -> bool:
    """Return whether a container ended before a deletion of its pod: on SIGTERM a program may exit with 0."""
    end = state.get("terminated")
    metadata = pod["metadata"]
    if end is None or not end.get("finishedAt") or end.get("reason") == "ContainerStatusUnknown":
        return False
    if "deletionTimestamp" not in metadata:
        return True
    grace = timedelta(seconds=metadata.get("deletionGracePeriodSeconds", 0))
    deleted_at = datetime.fromisoformat(metadata["deletionTimestamp"]) - grace
    if evicted_at := (_condition(pod, "DisruptionTarget") or {}).get("lastTransitionTime"):
        deleted_at = min(deleted_at, datetime.fromisoformat(evicted_at))
    return datetime.fromisoformat(end["finishedAt"]) < deleted_at


def _failure(name: str, end: Object) -> Failed:
    code = end["exitCode"]
    reason = Reason.SIGNAL if signal_of(code) else Reason.EXIT_CODE
    text = f"ended with {code_text(code)}"
    if end.get("reason") == "OOMKilled":
        reason = Reason.OUT_OF_MEMORY
        text = f"ran out of memory ({code_text(code)})"
    elif end.get("reason") in ("StartError", "ContainerCannotRun"):
        code = NOT_EXECUTABLE
        text = f"could not start (exit code {NOT_EXECUTABLE}): {end.get('message', '')}"
    return Failed(failure=Failure(reason=reason, exit_code=code), error=f"the container {name} {text}")


def waiting_since(job: Object, pod: Object | None) -> datetime | None:
    """Return since when a container waits for its start; None if all have started, or an init container runs."""
    times = [job["metadata"]["creationTimestamp"]]
    if pod is not None:
        started = {name: state for name, state in states(pod).items() if "waiting" not in state}
        steps = [started[name] for name in _init_steps(pod) if name in started]
        if started.keys() >= set(_names(pod["spec"]["containers"])) or any(
            "running" in step for step in steps
        ):
            return None
        times += [step.get("terminated", {}).get("finishedAt") or "" for step in steps]
    return datetime.fromisoformat(max(times))


def obstacle(pod: Object | None, events: list[Object]) -> tuple[Reason, str]:
    """Return why the pod does not start, from its state or else the last `Failed…` event; the text may be empty."""
    for state in states(pod).values():
        waiting = state.get("waiting", {})
        if (reason := waiting.get("reason")) and reason not in _NORMAL_REASONS:
            return Reason.IMAGE_PULL if reason in _IMAGE_REASONS else Reason.ENGINE, _described(waiting)
    failures = [event for event in events if event.get("reason", "").startswith("Failed")]
    failures.sort(key=lambda event: event.get("lastTimestamp") or event.get("eventTime") or "")
    return Reason.ENGINE, _described(failures[-1]) if failures else ""


def has_succeeded(job: Object) -> bool | None:
    """Return whether a Job has succeeded, by its own status; None while it is not finished."""
    condition = _condition(job, "Complete", "Failed")
    return None if condition is None else condition["type"] == "Complete"


def has_leftovers(pod: Object | None) -> bool:
    """Return whether the pod continues to run after the outcome, as with an injected sidecar."""
    if pod is None or pod["status"].get("phase") != "Running":
        return False
    return any("terminated" not in status["state"] for status in pod["status"].get("containerStatuses", ()))


def states(pod: Object | None) -> dict[str, Object]:
    """Return the state of each container by name, init containers first."""
    status = pod["status"] if pod else {}
    statuses = [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]
    return {container["name"]: container["state"] for container in statuses}


def _init_steps(pod: Object) -> list[str]:
    """Return the init containers that must end; the others are sidecars, which Kubernetes stops itself."""
    return _names(
        [item for item in pod["spec"].get("initContainers", ()) if item.get("restartPolicy") != "Always"]
    )


def _names(containers: list[Object]) -> list[str]:
    return [container["name"] for container in containers]


def _condition(item: Object, *types: str) -> Object | None:
    conditions = item.get("status", {}).get("conditions", ())
    return next((entry for entry in conditions if entry["type"] in types and entry["status"] == "True"), None)


def _described(cause: Object) -> str:
    return ": ".join(filter(None, (cause.get("reason"), cause.get("message"))))
