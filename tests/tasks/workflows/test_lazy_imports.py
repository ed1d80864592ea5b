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


def after_loading(folder, expression):
    """Return the words of an expression in a new process that has loaded the module `orders`, as a worker does."""
    program = (
        "import sys; from tocsin.workflows import definitions; from tocsin.workflows.team_code import loading\n"
        f"loading.import_modules(['orders']); print(*{expression})"
    )
    return subprocess.check_output([sys.executable, "-c", program], cwd=folder, text=True).split()


@pytest.mark.parametrize(
    "statement",
    [
        "from shop.steps import Steps",
        "import shop.steps",
        "from shop import steps",
        "import shop.steps as steps",
    ],
)
def test_activities_behind_lazy_imports_are_defined_at_the_start(folder, statement):
    (folder / "shop").mkdir()
    (folder / "shop/steps.py").write_text("lazy from billing import charge\nclass Steps: ...")
    (folder / "orders.py").write_text(f"lazy {statement}")
    assert "billing.charge" in after_loading(folder, "definitions.activities")


def test_lazy_name_of_a_package_is_not_replaced_by_its_module(folder):
    (folder / "orders").mkdir()
    (folder / "orders/__init__.py").write_text("lazy from .charge import charge")
    (folder / "orders/charge.py").write_text(BILLING)
    assert after_loading(folder, "[sys.modules['orders'].charge.name]") == ["orders.charge.charge"]


def test_libraries_stay_lazy_and_a_broken_module_does_not_stop_the_others(folder):
    (folder / "analysis.py").write_text("import missing_library")
    (folder / "orders.py").write_text("lazy import analysis, billing, missing_library, pytest, wave")
    assert after_loading(folder, "{'billing', 'pytest', 'wave'} & sys.modules.keys()") == ["billing"]


@pytest.mark.slow
@pytest.mark.integration
def test_worker_knows_an_activity_that_no_workflow_has_imported_yet(shared_platform, folder):
    for pool in ("default", "bank"):
        shared_platform.worker(TOCSIN_WORKFLOWS="flows", PYTHONPATH=str(folder), TOCSIN_POOLS=pool)
    started = shared_platform.client.post("/workflows", json={"workflow": "flows.pay"})
    assert shared_platform.wait_for_end(started.json()["runId"])["output"]["text"] == '"paid"'
