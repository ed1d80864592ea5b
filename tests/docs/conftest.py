"""Fixtures for the examples of the manual."""

from __future__ import annotations

import pytest

from tocsin.client import declare


@pytest.fixture(autouse=True)
def _own_declared_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the jobs that an example declares from later tests of this process."""
    monkeypatch.setattr(declare, "_jobs", [])
