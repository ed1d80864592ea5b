"""Workflows in the tests of a Django project on PostgreSQL."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.patience import PATIENCE


@pytest.mark.slow
def test_project_passes_its_tests_and_drops_its_database(database_url: str) -> None:
    arguments = (
        "-m django test --noinput --settings workflows.django_shop.settings workflows.django_shop.cases"
    )
    process = subprocess.run(
        [sys.executable, *arguments.split()], cwd=ROOT / "tests/apps", capture_output=True, text=True, check=False,
        env=os.environ | {"SHOP_DATABASE": database_url.replace("+psycopg", "")}, timeout=PATIENCE,
    )  # fmt: skip
    assert process.returncode == 0, process.stderr
    assert "Ran 18 tests" in process.stderr
