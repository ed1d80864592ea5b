"""The wheel of tocsin-client, in an environment that has nothing else but its dependencies and pytest."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.guards.test_client_package import client_modules
from tests.ops.installation.tools import python_packages
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.tools import uv

pytestmark = pytest.mark.slow
Run = Callable[..., subprocess.CompletedProcess[str]]
ADVICE = "need the full package: uninstall tocsin-client, then install tocsin."
APPLICATION, TEST, START = blocks(ROOT / "docs/reference/packages.md", "python")


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the virtual environment, which also contains the wheel."""
    directory = tmp_path_factory.mktemp("client")
    uv("venv", "--python", sys.executable, directory)
    uv("build", "--wheel", "--out-dir", directory, ROOT / "client")
    (wheel,) = directory.glob("*.whl")
    uv("pip", "install", "--python", directory, "--constraint", ROOT / "constraints.txt", wheel, "pytest")
    return directory


@pytest.fixture
def run(environment: Path, tmp_path: Path) -> Run:
    """Provide a function that runs a command of that environment next to the manual's application."""
    (tmp_path / "orders.py").write_text(APPLICATION)

    def call(*command: str, **env: str) -> subprocess.CompletedProcess[str]:
        env = {"PATH": str(environment / "bin"), "HOME": str(tmp_path), **env}
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)

    return call


@pytest.mark.gate
@pytest.mark.long
def test_workflow_is_tested_without_services(run: Run, tmp_path: Path) -> None:
    (tmp_path / "test_orders.py").write_text(TEST)
    result = run("pytest", "--quiet")
    assert "1 passed" in result.stdout, result.stdout + result.stderr


def test_workflow_is_started_and_awaited(run: Run, platform: Platform, tmp_path: Path) -> None:
    platform.node()
    platform.worker(TOCSIN_WORKFLOWS="orders", PYTHONPATH=str(tmp_path))
    result = run("python", "-c", START, TOCSIN_API_URL=str(platform.client.base_url))
    assert result.stdout == "paid 250 cents\n", result.stderr


def test_every_module_of_tocsin_can_be_imported(run: Run) -> None:
    names = [name for name in client_modules() if name.partition(".")[0] == "tocsin"]
    assert len(names) > 100
    result = run("python", "-c", f"import {', '.join(names)}")
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    "code",
    [
        "from tocsin import store",
        "from tocsin.config.settings import load",
        "import tocsin_tasks; tocsin_tasks.celery",
        "import beatshard; beatshard.Scheduler",
    ],
)
def test_missing_module_names_the_full_package(run: Run, code: str) -> None:
    assert run("python", "-c", code).stderr.endswith(f"{ADVICE}\n")


def test_command_names_the_full_package(run: Run) -> None:
    result = run("tocsin", "worker")
    assert result.returncode == 1
    assert result.stderr.startswith("error: The command tocsin is not part of tocsin-client.")
    assert result.stderr.endswith(f"{ADVICE}\n")


def test_command_does_not_hide_a_full_installation(run: Run, environment: Path) -> None:
    path = os.pathsep.join([str(environment / "bin"), os.path.dirname(sys.executable)])
    assert "Usage: tocsin job" in run("tocsin", "job", "--help", PATH=path).stdout


def test_holiday_calendar_names_its_package(run: Run) -> None:
    code = "from tocsin.schedules.holiday_calendars import calendar_code; calendar_code('DE')"
    assert (
        "needs the Python package holidays; run pip install 'holidays>=" in run("python", "-c", code).stderr
    )


def test_celery_hook_parks_a_delayed_task(run: Run, rabbitmq_vhost: str) -> None:
    code = """
import sys, celery, tocsin_track
app = tocsin_track.delay(tocsin_track.track(celery.Celery(broker=sys.argv[1])))
app.conf.broker_transport_options = {"confirm_publish": True}
app.send_task("remind", countdown=86_400)
print(b'"remind"' in app.connection().default_channel.basic_get("tocsin.delayed").body)
"""
    result = run("python", "-c", code, rabbitmq_vhost, PYTHONPATH=str(python_packages("celery")))
    assert result.stdout == "True\n", result.stderr


def test_files_equal_those_of_the_full_package(environment: Path, installed: Path) -> None:
    """Code that works with the light package works with the full one, also if both are installed."""
    with zipfile.ZipFile(next(environment.glob("*.whl"))) as wheel:
        names = [name for name in wheel.namelist() if ".dist-info/" not in name]
        assert len(names) > 100
        assert [name for name in names if wheel.read(name) != (installed / name).read_bytes()] == []


@pytest.mark.parametrize("older", ["tocsin", "tocsin_client"])
def test_command_refuses_mixed_versions(
    environment: Path, installed: Path, tmp_path: Path, older: str
) -> None:
    """The client is installed last, so its files replace those of the full package."""
    folder = shutil.copytree(installed, tmp_path / "packages")
    with zipfile.ZipFile(next(environment.glob("*.whl"))) as wheel:
        wheel.extractall(folder)
    command = [sys.executable, "-m", "tocsin_cli", "--version"]
    subprocess.run(command, cwd=folder, check=True)

    next(folder.glob(f"{older}-*.dist-info")).rename(folder / f"{older}-0.5.0.dist-info")
    module = "tocsin_cli/main.py" if older == "tocsin" else "tocsin_cli/__main__.py"
    with tarfile.open(ROOT / "tests/data/previous/7b7bb463.tar.gz") as release:
        (folder / module).write_bytes(release.extractfile(f"cli/{module}").read())
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert f"{older.replace('_', '-')} 0.5.0 " in result.stderr
    assert result.stderr.endswith("then install only tocsin.\n")
