"""Beat nodes and workers start without the imports that only the API and the command line need."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(
    "module", ["beatshard.node", "tocsin_tasks.execution.executor", "tocsin_tasks.runners"]
)
def test_service_starts_without_sqlalchemy(module: str) -> None:
    """Importing SQLAlchemy takes half a second of CPU in every process."""
    code = f"import sys, {module}; print('sqlalchemy' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


@pytest.mark.slow
@pytest.mark.parametrize("keys", [[], ["k" * 40]])
def test_worker_imports_the_code_for_secrets_at_its_start_if_it_has_a_key(keys: list[str]) -> None:
    code = (
        "import sys; from tocsin.security.envelope import Keyring; from tocsin_tasks.execution.secret_cache import SecretCache;"
        f"SecretCache(None, Keyring({keys})); print('sqlalchemy' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert result.stdout == f"{bool(keys)}\n"


@pytest.mark.slow
def test_worker_without_workflows_does_not_import_their_definitions() -> None:
    """They would take memory in every beat."""
    code = "import sys, tocsin; tocsin.Worker(); print('tocsin.workflows.definitions' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


@pytest.mark.slow
def test_worker_starts_without_redis_and_opentelemetry() -> None:
    """redis-py imports OpenTelemetry, and a process that has imported it makes a span for each activity."""
    code = "import sys, tocsin_tasks.worker; print({'redis', 'opentelemetry'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"
