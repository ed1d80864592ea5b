"""Unpack the servers and tools that the tests need and this machine lacks into build/services.

    python3 -m ops.services.install            all of them; a failure is reported and does not stop the others
    python3 -m ops.services.install NAME...    these; the exit code is 1 if one is missing afterwards

The packages come from the system's apt sources. Nothing is installed and no script of a package runs, so this needs no
root and changes nothing outside of that directory.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from glob import escape
from pathlib import Path

from tests.support import services
from tests.support.services import SERVICES, UNPACKED, Service

# These packages find each other by relative paths, so they are unpacked even if the system has some of them.
_INSEPARABLE = re.compile(r"erlang-|postgresql-|openjdk-|chromium-|lib.*-java$")
# With an empty status, no installed package can conflict. The system's hooks would write to its own caches.
_APT_CONFIGURATION = """
Dir::State "{directory}";
Dir::State::status "/dev/null";
Dir::Cache "{directory}";
Dir::Cache::pkgcache "pkgcache.bin";
Dir::Log "{directory}";
Debug::NoLocking "true";
Acquire::Languages "none";
Acquire::GzipIndexes "false";
APT::Install-Recommends "false";
#clear APT::Update;
"""
_LIBRARIES = ("/usr/lib/*-linux-gnu", "/usr/lib/*-linux-gnu/systemd", "/usr/lib/*-linux-gnu/pulseaudio")


class UnpackError(Exception):
    """A step of the download or the unpacking has failed."""


def _run(*command: str | Path, cwd: Path | None = None, **env: str) -> str:
    env = {**os.environ, "LC_ALL": "C", **env}
    result = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    if result.returncode:
        raise UnpackError(result.stderr.strip().rpartition("\n")[2] or f"{command[0]} has failed")
    return result.stdout


class Apt:
    """apt with the system's sources, and its own lists and cache."""

    def __init__(self, directory: Path) -> None:
        for folder in ("lists", "archives"):
            (directory / folder / "partial").mkdir(parents=True)
        (directory / "apt.conf").write_text(_APT_CONFIGURATION.format(directory=directory))
        self._command = ("apt-get", "--quiet", f"--config-file={directory / 'apt.conf'}")
        states = _run("dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\n")
        self._installed = set(re.findall(r"^installed (\S+)", states, re.MULTILINE))

    def update(self) -> None:
        """Download the lists of packages."""
        _run(*self._command, "--error-on=any", "update")

    def download(self, packages: Sequence[str], directory: Path) -> list[Path]:
        """Download the packages, and those of their dependencies that the system lacks."""
        plan = _run(*self._command, "--simulate", "install", *packages)
        names = [
            name
            for name in re.findall(r"^Inst (\S+)", plan, re.MULTILINE)
            if name in packages or name not in self._installed or _INSEPARABLE.match(name)
        ]
        _run(*self._command, "download", *names, cwd=directory)
        return sorted(directory.glob("*.deb"))


def unpack(service: Service, apt: Apt, draft: Path) -> None:
    """Prepare the service in the directory `draft`, and rename that when it is complete."""
    root = draft / "root"
    for name in ("bin", "sbin", "lib"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    # Without owners and permissions, no program becomes setuid.
    extract = (
        'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink --no-same-owner --no-same-permissions'
    )
    for archive in apt.download(service.packages.split(), draft):
        _run("bash", "-o", "pipefail", "-c", extract, archive, cwd=root)
        archive.unlink()
    _redirect_links(root)
    _configure(service, root)
    _write_launchers(service, draft)
    shutil.rmtree(service.home, ignore_errors=True)
    draft.rename(service.home)


def _redirect_links(root: Path) -> None:
    """Point each symbolic link to its unpacked target, or else to the system's."""
    for link in [path for path in root.rglob("*") if path.is_symlink()]:
        on_system = os.path.normpath(Path("/", link.parent.relative_to(root), link.readlink()))
        unpacked = f"{root}{on_system}"
        link.unlink()
        link.symlink_to(os.path.relpath(unpacked, link.parent) if os.path.lexists(unpacked) else on_system)


def _configure(service: Service, root: Path) -> None:
    """Do the part of an installation that the service needs outside of /usr."""
    if service is services.ENGLISH_LOCALE:
        source, charmap = services.LOCALE.split(".")
        compiled = root.parent / services.LOCALE
        _run("localedef", "-i", source, "-f", charmap, compiled, I18NPATH=f"{root}/usr/share/i18n")
    elif service is services.RABBITMQ:
        script = root / "usr/lib/erlang/bin/erl"
        script.write_text(script.read_text().replace("=/usr/lib/erlang", '="$SERVICE_ROOT"/usr/lib/erlang'))
    elif service is services.CHROMIUM:
        (root / "fonts.conf").write_text(
            '<fontconfig><dir prefix="relative">usr/share/fonts</dir><dir>/usr/share/fonts</dir>'
            f'<include ignore_missing="yes">/etc/fonts/conf.d</include><cachedir>{service.home}/fonts</cachedir></fontconfig>'
        )


def _write_launchers(service: Service, draft: Path) -> None:
    """Write a script for each program that starts it with the unpacked libraries and tools."""
    root = draft / "root"

    def existing(*patterns: str) -> list[str]:
        paths = services.expand(*(escape(str(root)) + pattern for pattern in patterns))
        return [f'"$SERVICE_ROOT"/{shlex.quote(str(path.relative_to(root)))}' for path in paths]

    lines = [
        "#!/bin/sh",
        'export SERVICE_ROOT="${0%/*/*}/root"',
        f'export PATH={":".join(existing(*services.SYSTEM_DIRECTORIES))}:"$PATH"',
    ]
    if libraries := existing(*_LIBRARIES):
        lines.append(f"export LD_LIBRARY_PATH={':'.join(libraries)}")
    lines += [f"export FONTCONFIG_FILE={path}" for path in existing("/fonts.conf")]
    (draft / "bin").mkdir()
    directories = (*service.directories, *services.SYSTEM_DIRECTORIES)
    for name in (names.partition("|")[0] for names in service.programs):
        if not (paths := existing(*(f"{directory}/{name}" for directory in directories))):
            continue  # a dependency that the system has contains this program
        launcher = draft / "bin" / name
        if service is services.BUSYBOX:  # tests copy the program itself into images
            launcher.symlink_to("../root/usr/bin/busybox")
        else:
            launcher.write_text("\n".join([*lines, f'exec {paths[0]} "$@"\n']))
            launcher.chmod(0o755)


def install(requested: Sequence[Service]) -> None:
    """Unpack the services that are missing, and report those that fail."""
    if not (missing := [service for service in requested if not service.is_available()]):
        return
    names = ", ".join(service.name for service in missing)
    if not shutil.which("apt-get"):
        print(f"Cannot download {names}: this system has no apt", file=sys.stderr)
        return
    print(f"Unpacking {names} into {os.path.relpath(UNPACKED)}; this can take minutes", file=sys.stderr)
    with tempfile.TemporaryDirectory(dir=UNPACKED) as directory:
        apt = Apt(Path(directory))
        try:
            apt.update()
        except UnpackError as error:  # the other sources may have the packages
            print(f"Cannot read all of apt's sources: {error}", file=sys.stderr)
        for service in missing:
            try:
                unpack(service, apt, Path(directory, service.name))
            except (UnpackError, OSError) as error:
                print(f"Cannot unpack {service.name}: {error}", file=sys.stderr)


def main() -> int:
    """Unpack the named services, or all that this user's tests can use."""
    parser = argparse.ArgumentParser(
        prog="make services",
        usage='%(prog)s [SERVICES="NAME ..."]',
        description=(__doc__ or "").splitlines()[0],
    )
    parser.add_argument("names", nargs="*", metavar="NAME")
    names = parser.parse_args().names
    if unknown := set(names) - SERVICES.keys():
        parser.error(f"unknown service {min(unknown)!r}; choose from {', '.join(SERVICES)}")
    named = [SERVICES[name] for name in names]
    usable = [service for service in services.TEST_SERVICES if os.geteuid() == 0 or not service.needs_root]
    UNPACKED.mkdir(parents=True, exist_ok=True)
    fcntl.flock(os.open(UNPACKED, os.O_RDONLY), fcntl.LOCK_EX)  # held until this process exits
    install(named or usable)
    return 0 if all(service.is_available() for service in named) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted; the next call continues with the remaining services")
