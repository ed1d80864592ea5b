"""Activities that use Django's ORM on PostgreSQL, and modules that cannot be imported."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import APPS
from tests.support.workflows import Shop
from tocsin_cli.exits import ExitCode

pytestmark = pytest.mark.integration

DJANGO = {
    "DJANGO_SETTINGS_MODULE": "workflows.django_shop.settings",
    "TOCSIN_WORKFLOWS": "workflows.django_shop.flows",
}
CONNECTIONS = "FROM pg_stat_activity WHERE application_name = 'django_shop' AND datname = current_database()"


@pytest.mark.slow
@pytest.mark.layouts("command")  # a program has its own threads for `asyncio.to_thread`
def test_connections_are_renewed_and_none_stays_open(shop: Shop) -> None:
    platform = shop.platform
    platform.database.execute("CREATE TABLE shop_orders (id serial PRIMARY KEY)")
    shop.worker(**DJANGO, SHOP_DATABASE=platform.database_url.replace("+psycopg", ""))
    for number in (1, 2):
        platform.database.execute(f"SELECT pg_terminate_backend(pid) {CONNECTIONS}")
        started = platform.client.post("/workflows", json={"workflow": "workflows.django_shop.flows.orders"})
        run = platform.wait_for_end(started.json()["runId"])
        assert (run["error"], run["output"] and run["output"]["text"]) == (None, f"[{number}, {number}]")
    platform.wait(lambda: not platform.database.execute(f"SELECT pid {CONNECTIONS}").fetchall())


def lint(module: str, folder: Path, **env: str) -> tuple[int, str]:
    command = [sys.executable, "-m", "tocsin_cli", "workflow", "lint", "-m", module]
    path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(APPS))))
    env = {**os.environ, "DJANGO_SETTINGS_MODULE": "", "PYTHONPATH": path, **env}
    process = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    return process.returncode, process.stdout + process.stderr


@pytest.mark.slow
@pytest.mark.ci_cases("workflows.django_shop.settings-0-")
@pytest.mark.parametrize(
    ("settings", "code", "text"),
    [
        (DJANGO["DJANGO_SETTINGS_MODULE"], 0, ""),
        ("", 2, "if it uses Django, set DJANGO_SETTINGS_MODULE"),
        ("no_such.settings", 2, "Django cannot be set up with no_such.settings: ModuleNotFoundError"),
    ],
)
def test_lint_sets_up_django(tmp_path: Path, settings: str, code: int, text: str) -> None:
    exit_code, output = lint(DJANGO["TOCSIN_WORKFLOWS"], tmp_path, DJANGO_SETTINGS_MODULE=settings)
    assert (exit_code, text in output) == (code, True), output


def test_lint_names_an_unresolved_annotation(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("from tocsin import activity\n@activity\ndef pay(order: 'Order'): ...")
    exit_code, output = lint("shop", tmp_path)
    assert exit_code == 1
    assert "shop.pay: the annotation of order cannot be resolved (name 'Order' is not defined)" in output


NESTED_NAMES = """
from dataclasses import dataclass
from tocsin import activity
type Day = date | None
@dataclass
class Invoice:
    total: Decimal
@activity
def bill(day: Day) -> list[Invoice]: ...
"""


def test_lint_names_what_a_field_or_an_alias_lacks(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(NESTED_NAMES)
    exit_code, output = lint("shop", tmp_path)
    assert exit_code == 1
    assert "the annotation of day cannot be resolved (name 'date' is not defined)" in output
    assert "the annotation of the result cannot be resolved (name 'Decimal' is not defined)" in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "env", "error"),
    [
        (
            "raise SystemExit('no key')",
            {"TOCSIN_WORKFLOWS": "broken"},
            "module broken cannot be imported: SystemExit",
        ),
        (
            "{}['KEY']",
            {"TOCSIN_WORKFLOW_CODEC": "broken:codec"},
            "codec 'broken:codec' cannot be imported: KeyError",
        ),
    ],
)
def test_worker_names_a_module_that_fails(
    shop: Shop, tmp_path: Path, code: str, env: dict[str, str], error: str
) -> None:
    (tmp_path / "broken.py").write_text(code)
    worker = shop.platform.process(
        "worker", **{"TOCSIN_WORKFLOWS": "json", "PYTHONPATH": str(tmp_path), **env}
    )
    assert worker.wait() == ExitCode.INVALID
    worker.wait_for_line(error)
