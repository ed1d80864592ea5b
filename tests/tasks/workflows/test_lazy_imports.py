"""Workflow modules that use `lazy import`."""

import subprocess
import sys

import pytest

FLOWS = """
from tocsin import workflow
lazy import uuid
lazy import missing_library
lazy from billing import charge, refund

@workflow
async def pay(is_special: bool = False) -> str:
    if is_special:
        await refund.child(uuid.uuid4(), missing_library.value)
    return await charge()
"""
BILLING = """
from tocsin import activity, workflow

@activity(pool="bank")
def charge() -> str:
    return "paid"

@workflow
async def refund(*values) -> None: ...
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "flows.py").write_text(FLOWS)
    (tmp_path / "billing.py").write_text(BILLING)
    return tmp_path


def test_lint_follows_a_lazy_import(folder):
    command = [sys.executable, "-m", "tocsin_cli", "workflow", "lint", "-m", "flows"]
    lint = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert lint.returncode == 1
    assert "uuid.uuid4 in workflow flows.pay" in lint.stdout + lint.stderr


@pytest.mark.slow
@pytest.mark.integration
def test_worker_knows_an_activity_that_no_workflow_has_imported_yet(shared_platform, folder):
    for pool in ("default", "bank"):
        shared_platform.worker(TOCSIN_WORKFLOWS="flows", PYTHONPATH=str(folder), TOCSIN_POOLS=pool)
    started = shared_platform.client.post("/workflows", json={"workflow": "flows.pay"})
    assert shared_platform.wait_for_end(started.json()["runId"])["output"]["text"] == '"paid"'
