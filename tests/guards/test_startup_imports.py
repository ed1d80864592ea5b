"""Beat nodes and workers start without the imports that only the API and the command line need."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    "module", ["beatshard.node", "tocsin_tasks.execution.executor", "tocsin_tasks.runners"]
)
def test_service_starts_without_sqlalchemy(module: str) -> None:
    """Importing SQLAlchemy takes half a second of CPU in every process."""
    code = f"import sys, {module}; print('sqlalchemy' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"
