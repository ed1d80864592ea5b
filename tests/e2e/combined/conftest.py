"""One deployment for each module, emptied before each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.e2e.combined.deployment import Deployment, deployed
from tests.e2e.combined.terminal import Terminal
from tests.support.databases import Databases


@pytest.fixture(scope="module")
def shared_deployment(databases: Databases, template_database: str) -> Iterator[Deployment]:
    name = databases.create(template=template_database)
    with deployed(databases.server.url_of(name)) as deployment:
        yield deployment
    databases.drop(name)


@pytest.fixture
def tocsin(shared_deployment: Deployment) -> Deployment:
    shared_deployment.reset()
    return shared_deployment


@pytest.fixture
def terminal(tocsin: Deployment, capsys: pytest.CaptureFixture[str]) -> Iterator[Terminal]:
    with Terminal(tocsin, capsys) as relay:
        yield relay
