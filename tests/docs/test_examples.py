"""The applications of docs/start/examples.md run, and end as that page says."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ENDINGS = {
    "run_shop.py": ["count-orders", "remind-1", "remind-2", "Reminded: ['b@example.com']"],
    "run_orders.py": [
        "order-1 is shipped: charged 2500, shipped",
        "order-2 is refunded: charged 900, refunded 900",
        "order-3 is shipped: checked, charged 4000, shipped",
    ],
    "run_nightly.py": [
        "chat: Failed: extract",
        "extract failed for this period",
        "succeedWithin",
        "Loaded: ['orders.csv']",
    ],
}


@pytest.mark.long
@pytest.mark.parametrize("script", ENDINGS)
def test_application_runs_with_one_command(script: str, tmp_path: Path) -> None:
    command = [sys.executable, ROOT / "examples" / script]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout + process.stderr
    assert [text for text in ENDINGS[script] if text not in process.stdout] == [], process.stdout


@pytest.mark.parametrize(
    ("arguments", "summary"),
    [
        ("manage.py test django_shop", "Ran 2 tests"),
        ("-m pytest -p pytest_django.plugin -p no:cacheprovider", "2 passed"),
    ],
)
def test_shop_passes_its_own_tests(arguments: str, summary: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    command = [sys.executable, *arguments.split()]
    process = subprocess.run(command, cwd=ROOT / "examples", capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout + process.stderr
    assert summary in process.stdout + process.stderr
