"""The synchronous client is generated from the asynchronous one."""

from __future__ import annotations

from pathlib import Path

import pytest

import synchronous_client


@pytest.mark.parametrize("source", synchronous_client.SOURCES, ids=lambda path: path.name)
def test_synchronous_client_is_current(source: Path) -> None:
    """Red when the source has changed: run `make docs`."""
    generated = synchronous_client.render(source)
    assert "async" not in generated.partition("from __future__")[2]
    assert synchronous_client.target_of(source).read_text() == generated
