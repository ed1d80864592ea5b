"""The systemd units: valid, isolated, and with time for a worker's drain. systemd itself does not run here."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.ops.installation.conftest import ROOT
from tests.support.manual import check
from tests.support.services import SYSTEMD, NeedsRootError
from tocsin.config.settings import Settings, unknown

UNITS = ROOT / "ops/systemd"
NAMES = (
    "tocsin-api.service",
    "tocsin-beat.service",
    "tocsin-beat@9462.service",
    "tocsin-migrate.service",
    "tocsin-worker@9464.service",
)
COMMANDS = "tocsin-commands.service"


@pytest.fixture
def machine(tmp_path: Path) -> Path:
    """The root directory of a machine with the units, those of systemd, and a program in place of tocsin."""
    if os.geteuid() != 0 and not Path("/run/systemd").exists():
        raise NeedsRootError("systemd-analyze creates /run/systemd on a machine that systemd has not booted")
    shutil.copytree(SYSTEMD.file(), tmp_path / "usr/lib/systemd/system", symlinks=True)
    shutil.copytree(UNITS, tmp_path / "etc/systemd/system")
    program = tmp_path / "opt/tocsin/bin/tocsin"
    program.parent.mkdir(parents=True)
    shutil.copy("/bin/true", program)
    return tmp_path


def _analyze(machine: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [SYSTEMD.program(), f"--root={machine}", "--man=no", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_units_are_valid(machine: Path) -> None:
    done = _analyze(machine, "verify", *NAMES, COMMANDS)
    assert (done.returncode, done.stderr) == (0, "")
    common = machine / "etc/systemd/system/tocsin-.service.d/common.conf"
    common.write_text(common.read_text().replace("NoNewPrivileges", "NoNewPrivilege"))
    assert _analyze(machine, "verify", NAMES[-1]).stderr.count("NoNewPrivilege'") == 1, (
        "it applies to workers"
    )


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_units_are_isolated(machine: Path, name: str) -> None:
    done = _analyze(machine, "security", "--offline=yes", "--threshold=20", name)
    assert done.returncode == 0, done.stdout


def test_unit_for_commands_is_not_isolated(machine: Path) -> None:
    report = _analyze(machine, "security", "--offline=yes", COMMANDS).stdout
    assert "Service runs as root user" in report
    assert "Service has full access to home directories" in report


def test_commands_settings_and_stop_timeouts_fit_the_program() -> None:
    text = "\n".join(path.read_text() for path in UNITS.rglob("*.*") if path.is_file())
    commands = re.findall(r"^ExecStart=/opt/tocsin/bin/(.*)$", text, re.MULTILINE)
    assert len(commands) == len(NAMES) + 1
    for command in commands:
        check(command)
    assert [warning for name in re.findall(r"TOCSIN_[A-Z_]+", text) if (warning := unknown(name))] == []

    def limit(name: str) -> float:
        return float(re.findall(r"TimeoutStopSec=(\d+)", (UNITS / name).read_text())[0])

    settings = Settings.model_fields
    assert limit("tocsin-worker@.service") >= settings["drain_timeout"].default + 35
    assert limit("tocsin-api.service") >= settings["api_drain"].default + 10
