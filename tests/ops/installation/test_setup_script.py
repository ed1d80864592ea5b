"""`ops/machine/setup.sh` on an empty Debian with systemd: the commands of the manual, upgrades and rollbacks.

The tests share one machine, and each leaves it with the processes of the repository's wheel running.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.ops.installation.conftest import ROOT
from tests.ops.installation.machine import Machine, boot, debian
from tests.ops.installation.tools import cached
from tests.support.patience import PATIENCE
from tocsin import __version__

SETUP = ROOT / "ops/machine/setup.sh"
# In the order of an upgrade.
UNITS = ("tocsin-worker@9464", "tocsin-worker@9465", "tocsin-beat", "tocsin-beat@9462", "tocsin-api")
NAME = "tocsin.example.com"
WHEEL = f"tocsin-{__version__}-py3-none-any.whl"
# The settings for this shell, as the manual shows it, and trust in the certificate that the script made.
_SHELL = (
    "set -a; . /etc/tocsin.env; set +a; export PATH=/opt/tocsin/bin:$PATH HOME=/srv"
    " SSL_CERT_FILE=/etc/tocsin-tls/certificate.pem"
)
pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(1200), pytest.mark.gate]


def _write_wheels(directory: Path) -> None:
    """Write tocsin's wheel and those of its dependencies to a directory."""
    pip = [sys.executable, "-m", "pip", "--quiet"]
    constraints = ROOT / "constraints.txt"

    def download(target: Path) -> None:
        options = ["--only-binary=:all:", f"--constraint={constraints}"]
        subprocess.run([*pip, "download", f"--dest={target}", *options, str(directory / WHEEL)], check=True)
        (target / WHEEL).unlink()

    subprocess.run([*pip, "wheel", f"--wheel-dir={directory}", "--no-deps", str(ROOT)], check=True)
    version = hashlib.sha256((ROOT / "pyproject.toml").read_bytes() + constraints.read_bytes()).hexdigest()
    shutil.copytree(cached(f"wheels-{version[:12]}", download), directory, dirs_exist_ok=True)


def _install_python(root: Path) -> None:
    """Copy this interpreter to the machine, since Debian 12 has no package with Python 3.15."""
    shutil.copytree(sys.base_prefix, root / "opt/python", symlinks=True)
    (root / "usr/bin/python3.15").symlink_to("/opt/python/bin/python3.15")


def _setup(wheel: str = f"/wheels/{WHEEL}") -> str:
    """Return the command that sets the machine up with a wheel."""
    return f"/srv/setup.sh {NAME} {wheel}"


def _later_wheel(machine: Machine, version: str, text: str, file: str = "tocsin/__init__.py") -> str:
    """Write a wheel of another version with `text` appended to one of its files, and return its path."""
    path = f"srv/{WHEEL.replace(__version__, version)}"
    with (
        zipfile.ZipFile(machine.root / "wheels" / WHEEL) as source,
        zipfile.ZipFile(machine.root / path, "w") as wheel,
    ):
        for name in source.namelist():
            content = source.read(name) + (f"\n{text}\n".encode() if name == file else b"")
            if ".dist-info/" in name:
                content = content.replace(__version__.encode(), version.encode())
            wheel.writestr(name.replace(f"tocsin-{__version__}.", f"tocsin-{version}."), content)
    return f"/{path}"


def _check_restarts(machine: Machine, command: str, units: Sequence[str]) -> None:
    """Run the script, and check that the units restart in this order, each after the one before is ready."""
    cursor = machine.run("journalctl --lines 0 --show-cursor").rpartition("cursor: ")[2].strip()
    machine.run(command)
    journal = machine.run(f"journalctl --sync; journalctl --after-cursor '{cursor}' --output cat")
    events = re.findall(r'^Stopping (tocsin\S+)\.service|"(worker|beat|api)_ready"', journal, re.MULTILINE)
    expected = [name for unit in units for name in (unit, re.split("[-@]", unit)[1])]
    assert [unit or role for unit, role in events] == expected


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    """A machine without IPv6, after a first run of the script with a wrong setting and one without."""
    assert os.geteuid() == 0, "a private machine needs root"
    packages = re.findall(r'^packages="(.+)"$', SETUP.read_text(), re.MULTILINE)[0]
    root = tmp_path_factory.mktemp("machine") / "root"
    with boot(debian(packages), root) as machine:
        _write_wheels(root / "wheels")
        machine.write("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /wheels\n")
        machine.write("/etc/hosts", f"127.0.0.1 localhost {NAME}\n127.0.1.1 machine\n")
        machine.write("/etc/tocsin-worker.env", "TOCSIN_HTTP_ALLOW=127.0.0.1/32\n")  # jobs call this machine
        machine.write("/etc/tocsin-api.env", "TOCSIN_HTTP_ALLOW=127.0.0.1/32\nTOCSIN_API_DRAIN=0\n")
        # socket() then fails for nginx as it does in a kernel without IPv6.
        machine.write(
            "/etc/systemd/system/nginx.service.d/ipv4.conf", "[Service]\nRestrictAddressFamilies=~AF_INET6\n"
        )
        shutil.copy(SETUP, root / "srv/setup.sh")
        assert "install python3.15" in machine.attempt(_setup()).stderr
        assert not (root / "etc/rabbitmq").exists()
        _install_python(root)
        machine.write("/etc/tocsin-beat.env", "TOCSIN_NODE_LEASE=soon\n")
        errors = machine.attempt(_setup()).stderr
        assert "TOCSIN_NODE_LEASE" in errors
        assert "tocsin-beat did not start; correct the cause" in errors
        machine.run("rm /etc/tocsin-beat.env")
        assert f"tocsin runs at https://{NAME}" in machine.run(_setup())
        yield machine
    shutil.rmtree(root)


@pytest.fixture(scope="module")
def tocsin(machine: Machine) -> str:
    """The command line with the first token; the job `ping` exists."""
    token = machine.run(f"{_SHELL}; tocsin token create olga --role admin --here").strip()
    command = f"{_SHELL}; export TOCSIN_API_URL=https://{NAME} TOCSIN_TOKEN={token}; tocsin"
    machine.run(f"{command} job create ping --every 1s --method GET --url http://127.0.0.1:7420/healthz")
    return command


def _pids(machine: Machine) -> list[int]:
    pids = machine.run(f"systemctl show --value --property MainPID {' '.join(UNITS)}").split()
    assert "0" not in pids, "every unit is running"
    return [int(pid) for pid in pids]


def _releases(machine: Machine) -> set[str]:
    """Return the directories of the programs that the units execute."""
    commands = [machine.run(f"cat /proc/{pid}/cmdline") for pid in _pids(machine)]
    return {command.partition("/bin/python")[0] for command in commands}


def _prometheus(machine: Machine, path: str) -> dict[str, Any]:
    """Return data of the API of the machine's Prometheus."""
    curl = "curl --silent --fail --retry 60 --retry-delay 1 --retry-connrefused"
    return dict(json.loads(machine.run(f"{curl} http://127.0.0.1:9090/api/v1/{path}"))["data"])


def test_setup_takes_one_machine_from_packages_to_alerts(machine: Machine, tocsin: str) -> None:
    assert "olga" in machine.run(f"{tocsin} whoami")
    assert "unauthenticated" in machine.attempt(f"{_SHELL}; tocsin job list").stderr
    assert len(json.loads(machine.run(f"{tocsin} worker list -o json"))) == 2
    assert machine.run(f"{_SHELL}; tocsin doctor") == ""

    alerts = yaml.safe_load((ROOT / "ops/prometheus/alerts.yml").read_text())["groups"][0]["rules"]
    deadline = time.monotonic() + PATIENCE
    while True:  # each run gives Prometheus time to scrape
        machine.run(f"{tocsin} job run ping --wait")
        rules = _prometheus(machine, "rules")["groups"][0]["rules"]
        targets = _prometheus(machine, "targets")["activeTargets"]
        if {item["health"] for item in rules + targets} == {"ok", "up"}:
            break
        assert time.monotonic() < deadline, (rules, targets)
    assert [rule["name"] for rule in rules] == [alert["alert"] for alert in alerts]
    assert [target["health"] for target in targets] == ["up"] * len(UNITS)


def test_processes_run_in_their_sandbox(machine: Machine) -> None:
    for pid in _pids(machine):
        status = machine.run(f"cat /proc/{pid}/status")
        assert {"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000"} <= set(status.splitlines())
        assert machine.run(f"stat --format %U /proc/{pid}") == "tocsin\n"
        assert machine.run(f"findmnt --task {pid} --noheadings --output OPTIONS /").startswith("ro,")


def test_only_nginx_listens_on_public_addresses(machine: Machine) -> None:
    sockets = [line.split() for line in machine.run("cat /proc/net/tcp /proc/net/tcp6").splitlines()]
    listeners = [fields[1].split(":") for fields in sockets if fields[3] == "0A"]
    loopback = ("0100007F", "00000000000000000000000001000000")
    assert {4369, 25672, 9464} <= {int(port, 16) for _, port in listeners}
    assert {int(port, 16) for address, port in listeners if address not in loopback} == {443}


def test_dependencies_have_the_versions_of_the_constraints(machine: Machine) -> None:
    # The wheels have only the pinned versions, so a pin that none of them meets shows whether pip reads the file.
    pids = _pids(machine)
    result = machine.attempt(
        _setup(_later_wheel(machine, "90.1", "celery==99", "tocsin_cli/constraints.txt"))
    )
    assert (result.returncode, "==99" in result.stderr) == (1, True), result.stderr
    assert _pids(machine) == pids


def test_failed_command_is_reported(machine: Machine) -> None:
    machine.write("/etc/nginx/conf.d/broken.conf", "nonsense;")
    result = machine.attempt(_setup())
    machine.run("rm /etc/nginx/conf.d/broken.conf")
    assert result.returncode == 1
    assert re.search(r"setup.sh: line \d+ failed", result.stderr), result.stderr


def test_second_run_changes_nothing(machine: Machine) -> None:
    files = [machine.root / "etc/tocsin.env", machine.root / "etc/tocsin-tls/key.pem"]
    before = [path.read_bytes() for path in files], _pids(machine)
    machine.run(_setup())
    assert ([path.read_bytes() for path in files], _pids(machine)) == before
    assert machine.run(f"{_SHELL}; tocsin doctor") == ""


def test_upgrade_restarts_one_process_at_a_time_and_can_be_undone(machine: Machine, tocsin: str) -> None:
    (old,) = _releases(machine)
    machine.run("echo 'import tocsin' >$(echo /opt/tocsin/lib/python*/site-packages)/added_by_operator.py")
    checksum = f"find {old}/lib -type f -name '*.py' -exec cat {{}} + | sha256sum"
    old_files = machine.run(checksum)

    _check_restarts(machine, _setup(_later_wheel(machine, "90.2", "IS_NEXT = True")), UNITS)
    assert _releases(machine) == {machine.run("realpath /opt/tocsin").strip()} != {old}
    assert machine.run(checksum) == old_files
    machine.run("/opt/tocsin/bin/python -c 'import added_by_operator as added; added.tocsin.IS_NEXT'")
    assert old not in machine.run("/opt/tocsin/bin/pip --version")
    machine.run(f"{tocsin} job run ping --wait")

    _check_restarts(machine, _setup(), UNITS[::-1])
    assert _releases(machine) == {old}


def test_wheel_that_does_not_start_is_rolled_back(machine: Machine, tocsin: str) -> None:
    releases, pids = _releases(machine), _pids(machine)
    code = "import sys\nif sys.argv[1:] == ['beat']: sys.exit('this node is broken')"
    result = machine.attempt(_setup(_later_wheel(machine, "90.3", code)))
    assert result.returncode == 1
    assert "this node is broken" in result.stderr
    assert "tocsin-beat did not start with the new wheel, so the previous one runs again" in result.stderr
    assert _releases(machine) == {machine.run("realpath /opt/tocsin").strip()} == releases
    assert _pids(machine)[3:] == pids[3:], "the second node and the API were not restarted"
    machine.run(f"{tocsin} job run ping --wait")


def test_installation_in_a_plain_directory_is_upgraded(machine: Machine, tocsin: str) -> None:
    machine.run(f"systemctl stop {' '.join(UNITS)}")
    machine.run("cp -a /opt/tocsin/ /opt/plain; rm -r /opt/tocsin /opt/tocsin-releases /opt/plain/complete")
    machine.run("mv /opt/plain /opt/tocsin; sed -i '1s|.*|#!/opt/tocsin/bin/python|' /opt/tocsin/bin/tocsin")
    machine.run(f"systemctl start {' '.join(UNITS)}")
    machine.run(_setup())
    assert _releases(machine) == {machine.run("readlink /opt/tocsin").strip()}
    machine.run(f"{tocsin} job run ping --wait")
