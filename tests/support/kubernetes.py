"""A real Kubernetes cluster with one node, for long tests. Its programs are installed at the first use."""

from __future__ import annotations

import json
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import httpx

from tests.support.paths import ROOT
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import BUSYBOX, CNI, CONTAINERD, search_path

IMAGE = "tests.invalid/busybox:1"


class KubernetesCluster:
    """Cluster in a new directory, with the rights of its administrator."""

    def __init__(self, directory: Path) -> None:
        installer = [ROOT / "ops/services/kubernetes.sh"]
        self.programs = Path(
            subprocess.run(installer, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
        )
        self.directory, self.ca_file = directory, directory / "tls.crt"
        self._ports = [reserve_port() for _ in range(4)]
        self.port = self._ports[0]
        self.url = f"https://127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        script = Path(__file__).with_name("kubernetes_cluster.sh")
        self._process = Process(
            [script, self.programs, self.directory, *map(str, self._ports)],
            env={"PATH": search_path(CONTAINERD, BUSYBOX), "CNI_PATH": str(CNI.file())},
            name="kubernetes",
        )
        try:
            self._process.wait_for_line("^ready$", timeout=600)
        except BaseException:
            self._process.stop()
            raise
        headers = {"Authorization": f"Bearer {(self.directory / 'token').read_text().strip()}"}
        context = ssl.create_default_context(cafile=self.ca_file)
        self.api = httpx.Client(
            base_url=self.url, headers=headers, verify=context, timeout=PATIENCE, trust_env=False
        )
        return self

    def __exit__(self, *_: object) -> None:
        self.api.close()
        self._process.stop()

    def command(self, *arguments: str) -> list[str]:
        """Return a command line of kubectl for this cluster."""
        cache = f"--cache-dir={self.directory}/cache"
        return [f"{self.programs}/kubectl", f"--kubeconfig={self.directory}/kubeconfig", cache, *arguments]

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        """Run kubectl and return its output."""
        result = subprocess.run(
            self.command(*arguments), input=stdin, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stderr
        return result.stdout

    def apply(self, *objects: dict[str, Any], namespace: str = "") -> None:
        """Create or update objects; `namespace` is for those that name none."""
        document = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("apply", "--filename=-", *[f"--namespace={namespace}"] * bool(namespace), stdin=document)

    def items(self, namespace: str, resource: str, **query: str) -> list[dict[str, Any]]:
        """Return the pods, the Jobs or the CronJobs of a namespace."""
        group = "apis/batch/v1" if resource in ("jobs", "cronjobs") else "api/v1"
        response = self.api.get(f"/{group}/namespaces/{namespace}/{resource}", params=query)
        return list(response.raise_for_status().json()["items"])

    def is_ready(self) -> bool:
        """Return whether the API server serves requests."""
        try:
            return self.api.get("/readyz").is_success
        except httpx.TransportError:
            return False

    @contextmanager
    def without_api_server(self) -> Iterator[None]:
        """Kill the API server, and start it again after the block."""
        flag = self.directory / "api.down"
        flag.touch()
        try:
            poll(lambda: not self.is_ready())
            yield
        finally:
            flag.unlink()
            poll(self.is_ready)

    @contextmanager
    def without_controllers(self) -> Iterator[None]:
        """Freeze the controller manager, as if it lagged behind, until the end of the block."""
        flag = self.directory / "controllers.down"
        flag.touch()
        try:
            poll(flag.read_text)
            yield
        finally:
            flag.unlink()


def poll[T](condition: Callable[[], T | None]) -> T:
    """Return the first true value of a condition, at an interval that leaves the processors to the cluster."""
    return eventually(condition, interval=0.25)
