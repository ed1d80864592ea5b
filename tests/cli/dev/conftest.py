"""Shared dev server; tests that stop a server start their own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.cli.dev.dev_process import Dev


@pytest.fixture(scope="package")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """Provide a ready dev server with the sample jobs."""
    with Dev(tmp_path_factory.mktemp("dev")) as server:
        yield server
