"""Workflow load: start many workflows by name and wait until all have ended."""

from __future__ import annotations

import time
from typing import Any

from chaos.cluster import Cluster
from chaos.trial import pending
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.model.job import JobDocument
from tocsin.store.shards import transactions
from tocsin.store.workflows import starting


def start(cluster: Cluster, workflows: dict[str, dict[str, Any]]) -> None:
    """Start workflows by name as the API does, but directly, because the API is not under test."""
    size = 1024 // len(cluster.databases)
    urls = ",".join(f"{n * size}-{(n + 1) * size - 1}={d.url}" for n, d in enumerate(cluster.databases))
    shards = Settings(database_url=urls if len(cluster.databases) > 1 else cluster.databases[0].url).shards
    for name, workflow in workflows.items():
        doc = JobDocument.model_validate({"name": name, "task": {"workflow": workflow}})
        transactions.at(
            shards,
            partition_of_name("default", name),
            lambda conn, _, doc=doc: starting.start(conn, doc, "default", starting.IdPolicy()),  # type: ignore[misc]
        )


def wait_quiet(cluster: Cluster, seconds: float) -> None:
    """Wait until all workflows have ended. Raises TimeoutError."""
    deadline = time.monotonic() + seconds
    while any(runs for _, runs in (pending(database.url) for database in cluster.databases)):
        if time.monotonic() > deadline:
            raise TimeoutError(f"workflows have not ended after {seconds:g} s")
        time.sleep(0.5)
