"""Fixtures for the workflows of `families`: in the test environment, and on a platform with two shards."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tocsin import Client
from tocsin.client import WorkflowRun
from tocsin.ids import PARTITIONS, partition_of_name
from tocsin.testing import Environment
from workflows.effects import Ledger


def _shard_of(name: str) -> bool:
    return partition_of_name("default", name) < PARTITIONS // 2


@dataclass
class Families:
    """Client of one test. `tag` is the ID of its first workflow, and names its ledger."""

    client: Client
    folder: Path
    environment: Environment | None = None
    tag: str = field(default_factory=lambda: f"t{uuid4().hex[:8]}")

    @property
    def ledger(self) -> Ledger:
        return Ledger(self.tag, self.folder)

    @property
    def remote_id(self) -> str:
        """Workflow ID in the other shard than `tag`."""
        names = (f"node:{self.tag}:{number}" for number in count())
        return next(name for name in names if _shard_of(name) != _shard_of(self.tag))

    def start(self, function: Any, *args: Any, **options: Any) -> WorkflowRun[Any]:
        call = function.with_args(self.tag, *args)
        run: WorkflowRun[Any] = self.client.start_workflow(call, id=self.tag, **options)
        return run

    def execute(self, function: Any, *args: Any) -> Any:
        return self.start(function, *args).result(PATIENCE)

    def wait_for(self, line: str) -> None:
        """Wait until the ledger has a line."""
        if self.environment:
            self.environment.advance()
        eventually(lambda: line in self.ledger.lines())


@dataclass
class Installation:
    """Platform with two shards, a node, and a worker of the pools `default` and `gpu`."""

    platform: Platform
    folder: Path
    metrics: str  # address of the worker's
    worker: Process = field(init=False)

    @property
    def worker_env(self) -> dict[str, str]:
        return {
            "TOCSIN_WORKFLOWS": "workflows.families",
            "PYTHONPATH": str(APPS),
            "LEDGER_FOLDER": str(self.folder),
        }


@pytest.fixture(scope="module")
def installation(two_shard_platform: Platform, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    running = Installation(
        two_shard_platform, tmp_path_factory.mktemp("ledgers"), f"127.0.0.1:{reserve_port()}"
    )
    running.worker = two_shard_platform.worker(
        **running.worker_env, TOCSIN_POOLS="default,gpu", TOCSIN_METRICS=running.metrics
    )
    return running


@pytest.fixture
def families_in_installation(installation: Installation) -> Iterator[Families]:
    with Client(str(installation.platform.client.base_url)) as client:
        yield Families(client, installation.folder)


@pytest.fixture
def families_in_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Families]:
    monkeypatch.setenv("LEDGER_FOLDER", str(tmp_path))
    with Environment() as environment:
        yield Families(environment.client, tmp_path, environment)
