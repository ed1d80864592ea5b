"""Private Prometheus server for a test, with the project's rules."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import httpx

from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import PROMETHEUS


class Prometheus:
    """Prometheus server that scrapes `targets` (host:port) and evaluates `rules` every second."""

    def __init__(self, directory: Path, targets: Sequence[str], rules: str = "groups: []") -> None:
        self.url = f"http://127.0.0.1:{reserve_port()}"
        directory.mkdir(exist_ok=True)
        (directory / "rules.yml").write_text(rules)
        configuration = {  # JSON is YAML
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "tocsin", "static_configs": [{"targets": list(targets)}]}],
        }
        (directory / "prometheus.yml").write_text(json.dumps(configuration))
        self._command = [
            str(PROMETHEUS.program()),
            f"--config.file={directory / 'prometheus.yml'}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={self.url.removeprefix('http://')}",
        ]
        self._process: Process | None = None

    def __enter__(self) -> Self:
        self._process = Process(self._command, name="prometheus")
        self._process.wait_for_line("Server is ready to receive web requests")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process is not None:
            self._process.stop()

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the current result of an expression. Raises AssertionError if Prometheus rejects it."""
        response = httpx.get(
            f"{self.url}/api/v1/query", params={"query": expression}, timeout=PATIENCE
        ).json()
        assert response["status"] == "success", (expression, response)
        return list(response["data"]["result"])

    def firing(self) -> set[str]:
        """Return the names of the firing alerts."""
        alerts = httpx.get(f"{self.url}/api/v1/alerts", timeout=PATIENCE).json()["data"]["alerts"]
        return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}
