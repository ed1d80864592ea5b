"""`ops/machine/setup.sh` on an empty Debian: the commands of the manual, up to runs and alerts."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from support.patience import PATIENCE
from support.processes import Process

from .conftest import ROOT
from .machine import Machine, boot, debian
from .tools import cached

SETUP = ROOT / "ops/machine/setup.sh"
UNITS = ("tocsin-beat", "tocsin-beat@9462", "tocsin-worker@9464", "tocsin-worker@9465", "tocsin-api")
NAME = "tocsin.example.com"
# The settings for this shell, as the manual shows it, and trust in the certificate that the script made.
_SHELL = (
    "set -a; . /etc/tocsin.env; set +a; export PATH=/opt/tocsin/bin:$PATH HOME=/srv"
    " SSL_CERT_FILE=/etc/tocsin-tls/certificate.pem"
)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]


def _wheels(directory: Path) -> Path:
    """Write tocsin's wheel and those of its dependencies to a directory; return the first."""
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", f"--wheel-dir={directory}"]

    def download(target: Path) -> None:
        # Debian's Python 3.11.2 needs async-timeout, later ones do not.
        subprocess.run([*pip[:-1], f"--wheel-dir={target}", str(ROOT), "async-timeout>=4.0.3"], check=True)

    version = hashlib.sha256((ROOT / "pyproject.toml").read_bytes()).hexdigest()[:12]
    shutil.copytree(cached(f"wheels-{version}", download), directory)
    for old in directory.glob("tocsin-*.whl"):
        old.unlink()
    subprocess.run([*pip, "--no-deps", str(ROOT)], check=True)
    (wheel,) = directory.glob("tocsin-*.whl")
    return wheel


def _offline(machine: Machine) -> str:
    """Give the machine its files, a name and the wheels; return the command that sets it up."""
    wheel = _wheels(machine.root / "wheels")
    (machine.root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    (machine.root / "etc/hosts").write_text(f"127.0.0.1 localhost machine {NAME}\n")
    shutil.copy(SETUP, machine.root / "srv/setup.sh")
    return f"/srv/setup.sh {NAME} /wheels/{wheel.name}"


def test_one_machine_from_packages_to_alerts(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    packages = re.findall(r'^packages="(.+)"$', SETUP.read_text(), re.MULTILINE)[0]
    archive = debian(packages)
    with ExitStack() as stack:
        machine = stack.enter_context(boot(archive, tmp_path / "root"))
        command = _offline(machine)
        began = time.monotonic()
        machine.run(command)
        machine.run("echo TOCSIN_HTTP_ALLOW=127.0.0.1/32 >>/etc/tocsin.env")  # the job calls this machine
        installed = time.monotonic()
        assert machine.start("tocsin-migrate").wait() == 0
        processes = [stack.enter_context(machine.start(unit)) for unit in UNITS]
        processes[-1].wait_for_line("api_ready")
        _use(machine)
        working = time.monotonic()
        _check_second_run(machine, command, processes)
    with capsys.disabled():
        print(f"\nset up in {installed - began:.0f} s, first run and alerts after {working - began:.0f} s")
    assert working - began < 600


def _use(machine: Machine) -> None:
    """Follow the manual's next steps (a token, a job and the doctor), then check Prometheus."""
    token = machine.run(f"{_SHELL}; tocsin token create olga --role admin --here").strip()
    tocsin = f"{_SHELL}; export TOCSIN_TOKEN={token}; tocsin"
    assert "olga" in machine.run(f"{tocsin} whoami")
    with pytest.raises(AssertionError, match="unauthenticated"):
        machine.run(f"{_SHELL}; tocsin job list")
    machine.run(f"{tocsin} job create ping --every 1s --method GET --url http://127.0.0.1:7420/healthz")
    machine.run(f"{tocsin} job run ping --wait")
    workers = json.loads(machine.run(f"{tocsin} worker list -o json"))
    assert len(workers) == 2
    assert machine.run(f"{_SHELL}; tocsin doctor") == ""

    alerts = yaml.safe_load((ROOT / "ops/prometheus/alerts.yml").read_text())["groups"][0]["rules"]
    deadline = time.monotonic() + PATIENCE
    while True:  # each run gives Prometheus time to scrape
        machine.run(f"{tocsin} job run ping --wait")
        rules = _prometheus(machine, "rules")["groups"][0]["rules"]
        targets = _prometheus(machine, "targets")["activeTargets"]
        if {rule["health"] for rule in rules} == {"ok"} and {target["health"] for target in targets} == {
            "up"
        }:
            break
        assert time.monotonic() < deadline, (rules, targets)
    assert [rule["name"] for rule in rules] == [alert["alert"] for alert in alerts]
    assert len(targets) == len(UNITS)


def _prometheus(machine: Machine, path: str) -> dict[str, Any]:
    """Return data of the API of the machine's Prometheus."""
    code = f"import httpx; print(httpx.get('http://127.0.0.1:9090/api/v1/{path}').text)"
    return dict(json.loads(machine.run(f'/opt/tocsin/bin/python -c "{code}"'))["data"])


def _check_second_run(machine: Machine, command: str, processes: list[Process]) -> None:
    """Check that a second run keeps settings and certificate, and that everything continues."""
    kept = [machine.root / "etc/tocsin.env", machine.root / "etc/tocsin-tls/key.pem"]
    before = [path.read_bytes() for path in kept]
    machine.run(command)
    assert [path.read_bytes() for path in kept] == before
    assert [process.name for process in processes if not process.running] == []
    assert machine.run(f"{_SHELL}; tocsin doctor") == ""
