"""`make services` with the real apt, on a repository of the test's own."""

from __future__ import annotations

import hashlib
import stat
import subprocess

import pytest

from ops.services import install as installer
from tests.support import services
from tests.support.services import Service

APT = Service("apt", "apt", ("dpkg-deb", "apt-get"))
GREETER = Service("greeter", "greeter", ("tocsin-greeter",))


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    directory = tmp_path / "my checkout"
    directory.mkdir()
    for module in (services, installer):
        monkeypatch.setattr(module, "UNPACKED", directory)
    return directory


def write_script(path, text, mode=0o755):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(mode)
    return path


@pytest.fixture
def trace(tmp_path, monkeypatch):
    """Give apt the package `greeter`; return the file that a package's script or a hook of apt would create."""
    trace, index = tmp_path / "trace", []
    write_script(tmp_path / "greeter/sbin/tocsin-greeter", 'exec tocsin-greeting "$@"', 0o4755)
    write_script(tmp_path / "greeting/usr/share/tocsin-greeting", 'echo "hello $1"')
    (tmp_path / "greeting/usr/bin").mkdir()
    (tmp_path / "greeting/usr/bin/tocsin-greeting").symlink_to("/usr/share/tocsin-greeting")
    write_script(tmp_path / "tar/usr/bin/tar", "exit 1")
    relations = {"greeter": "Depends: greeting, tar (>= 99)\nConflicts: apt\n", "greeting": "", "tar": ""}
    for name, fields in relations.items():
        control = f"Package: {name}\nVersion: 99\nArchitecture: all\n{fields}"
        write_script(tmp_path / name / "DEBIAN/postinst", f"touch {trace}").parent.chmod(0o755)
        (tmp_path / name / "DEBIAN/control").write_text(control)
        subprocess.run([APT.program(), "--build", tmp_path / name], check=True, capture_output=True)
        archive = (tmp_path / f"{name}.deb").read_bytes()
        digest = hashlib.sha256(archive).hexdigest()
        index.append(f"{control}Filename: {name}.deb\nSize: {len(archive)}\nSHA256: {digest}\n")
    (tmp_path / "Packages").write_text("\n".join(index))
    (tmp_path / "sources.list").write_text(f"deb [trusted=yes] copy:{tmp_path} ./\n")
    (tmp_path / "apt.conf").write_text(
        f'Dir::Etc "{tmp_path}"; APT::Update::Post-Invoke {{ "touch {trace}"; }};\n'
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    return trace


def test_conflicting_package_runs_from_the_checkout_and_changes_nothing_else(trace, unpacked):
    installed = subprocess.check_output(["dpkg-query", "--show"])
    installer.install([GREETER])
    assert subprocess.check_output([GREETER.program(), "a b"]) == b"hello a b\n"
    assert subprocess.check_output(["dpkg-query", "--show"]) == installed
    assert not trace.exists()
    assert not (GREETER.home / "root/usr/bin/tar").exists()
    assert not (GREETER.home / "root/usr/sbin/tocsin-greeter").stat().st_mode & stat.S_ISUID


def test_unknown_package_does_not_stop_the_others(trace, unpacked, capsys):
    installer.install([Service("browser", "only-a-snap", ("tocsin-browser",)), GREETER])
    assert "Cannot unpack browser: E: Unable to locate package only-a-snap" in capsys.readouterr().err
    assert list(unpacked.iterdir()) == [GREETER.home]


def test_program_on_the_path_is_used(tmp_path, unpacked, monkeypatch, capsys):
    program = write_script(tmp_path / "bin/tocsin-greeter", "")
    monkeypatch.setenv("PATH", str(program.parent))
    installer.install([GREETER])
    assert (GREETER.program(), list(unpacked.iterdir()), capsys.readouterr().err) == (program, [], "")


def test_system_without_apt_is_reported(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    installer.install([GREETER])
    assert capsys.readouterr().err == "Cannot download greeter: this system has no apt\n"


@pytest.mark.parametrize(
    ("service", "script", "is_accepted"),
    [
        (services.CHROMIUM, 'exec /snap/bin/chromium "$@"', False),
        (services.CHROMIUM, 'exec /usr/lib/chromium/chromium "$@"', True),
        (services.POSTGRES, "echo 'postgres (PostgreSQL) 13.20'", False),
        (services.POSTGRES, "echo 'postgres (PostgreSQL) 14.1'", True),
    ],
)
def test_snaps_and_old_servers_are_ignored(tmp_path, service, script, is_accepted):
    assert service.accepts(write_script(tmp_path / "program", script)) == is_accepted
