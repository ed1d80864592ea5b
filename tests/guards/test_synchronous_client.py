"""The synchronous client matches the asynchronous one."""

from __future__ import annotations

import subprocess
import sys

from tests.guards.sources import PACKAGES
from tests.support.paths import ROOT


def test_synchronous_client_is_current() -> None:
    """Red when `asynchronous.py` says something else: run `make docs`."""
    command = [sys.executable, str(ROOT / "ops/synchronous_client.py")]
    made = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "async" not in made.partition("from __future__")[2]
    assert (PACKAGES["tocsin"] / "client/synchronous.py").read_text() == made
