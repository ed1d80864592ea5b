"""Jobs of a team on a platform with a cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from uuid import uuid4

from tests.support.kubernetes import IMAGE, KubernetesCluster, poll
from tests.support.platform import Platform

FOREVER = "trap 'echo stopping; exit 0' TERM; echo started; while :; do sleep 0.2; done"
UNTIL_RELEASED = "until [ -e /gate/open ]; do sleep 0.2; done"


def container(script: str, name: str = "main", **fields: Any) -> dict[str, Any]:
    return {"name": name, "image": IMAGE, "command": ["sh", "-c", script], **fields}


def template(*containers: dict[str, Any] | str, **spec: Any) -> dict[str, Any]:
    """Return a pod template; a text stands for a container with that script."""
    items = [container(item) if isinstance(item, str) else item for item in containers]
    return {"spec": {"containers": items, "terminationGracePeriodSeconds": 5, **spec}}


class Team:
    """Shortcuts for the requests of a team."""

    def __init__(self, platform: Platform, cluster: KubernetesCluster, directory: Path) -> None:
        self.platform, self.cluster, self._gate = platform, cluster, directory

    def create(self, pod: dict[str, Any] | None, job: dict[str, Any] | None = None, **task: Any) -> str:
        """Create a job with one attempt, and return its ID."""
        task = {"namespace": "billing", "template": pod, **task}
        document = {"name": uuid4().hex, "task": {"kubernetes": task}, "retryPolicy": {"maxAttempts": 1}}
        response = self.platform.client.post("/jobs", json=document | (job or {}))
        assert response.status_code == 201, response.text
        return response.json()["jobId"]

    def start(self, pod: dict[str, Any] | None, job: dict[str, Any] | None = None, **task: Any) -> str:
        """Create and run a job, and return the run's ID."""
        return self.platform.trigger(self.create(pod, job, **task))

    def gated(self, script: str) -> dict[str, Any]:
        """Return a template for the namespace `trusted`, whose script may wait with UNTIL_RELEASED."""
        main = container(script, volumeMounts=[{"name": "gate", "mountPath": "/gate"}])
        return template(main, volumes=[{"name": "gate", "hostPath": {"path": str(self._gate)}}])

    def release(self) -> None:
        (self._gate / "open").touch()

    def end(self, run_id: str) -> tuple[str, str]:
        """Wait for the end of a run; return its reason or else its status, and its error."""
        run = self.platform.wait_for_end(run_id)
        return run["reason"] or run["status"], run["error"] or ""

    def output(self, run_id: str) -> str:
        return self.platform.wait_for_end(run_id)["output"]["text"]

    def log(self, run_id: str, stream: str = "output") -> list[str]:
        lines: list[dict[str, Any]] = []
        path = f"/runs/{run_id}/logs"
        while page := self.platform.client.get(
            path, params={"after": lines[-1]["id"]} if lines else {}
        ).json()["items"]:
            lines += page
        return [line["text"] for line in lines if line["stream"] == stream]

    def wait_for_line(self, run_id: str, text: str, stream: str = "output") -> None:
        poll(lambda: any(text in line for line in self.log(run_id, stream)))

    def objects(self, run_id: str, resource: str, namespace: str = "billing") -> list[dict[str, Any]]:
        """Return the Jobs or pods of a run."""
        items = self.cluster.items(namespace, resource)
        return [item for item in items if run_id.removeprefix("run_") in item["metadata"]["name"]]
