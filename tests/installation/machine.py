"""A private Debian machine: a root directory in namespaces, without external network access.

It has no systemd. `start` runs a unit's command with the unit's environment and user.
"""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.patience import PATIENCE
from support.processes import Process

from .tools import cached

_PATH = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
# The first process of the machine: the others end with it.
_BOOT = """
mount --make-rprivate / && mount --bind "$0" "$0" && mount -t proc proc "$0/proc"
mkdir -p "$0/dev/shm" && mount -t tmpfs tmpfs "$0/dev/shm"
hostname machine && ip link set lo up && echo ready && exec chroot "$0" sleep infinity
"""


def debian(packages: str) -> Path:
    """Return an archive with a minimal Debian 12 that has downloaded these packages, but not installed them."""

    def make(directory: Path) -> None:
        directory.mkdir()
        install = f"apt-get --yes --no-install-recommends --download-only install {packages}"
        apt = f'APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" {install}'
        options = ["--variant=minbase", "--include=ca-certificates", "--skip=cleanup/apt"]
        command = ["mmdebstrap", "--quiet", *options, f"--customize-hook={apt}", "bookworm"]
        done = subprocess.run(
            [*command, str(directory / "root.tar")], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr

    return cached("debian-12-" + packages.replace(" ", "-"), make) / "root.tar"


class Machine:
    """A running machine. Its files are below `root`."""

    def __init__(self, root: Path, pid: int) -> None:
        self.root = root
        self._enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--pid", "--uts"]
        self._enter += [f"--root=/proc/{pid}/root", f"--wd=/proc/{pid}/root"]

    def run(self, command: str, *, stdin: str = "") -> str:
        """Run a shell command as root and return its output."""
        argv = [*self._enter, "env", "-i", _PATH, "bash", "-ec", command]
        done = subprocess.run(
            argv, input=stdin, capture_output=True, text=True, check=False, timeout=2 * PATIENCE
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def start(self, unit: str) -> Process:
        """Start the command of a unit, as systemd does."""
        values = self._unit(unit)
        files = [name.removeprefix("-") for name in values["EnvironmentFile"]]
        read = "".join(f"[ ! -e {name} ] || . {name}; " for name in files)
        user = values["User"][-1]
        as_user = f"setpriv --reuid={user} --regid={user} --clear-groups --no-new-privs"
        command = f"set -a; {read}set +a; exec {as_user} {values['ExecStart'][-1]}"
        argv = [*self._enter, "env", "-i", _PATH, *values["Environment"], "bash", "-ec", command]
        return Process(argv, name=unit)

    def _unit(self, unit: str) -> dict[str, list[str]]:
        """Return the values of each directive, drop-ins included. An empty value resets those before it."""
        name, _, instance = unit.partition("@")
        file = f"{name}@.service" if instance else f"{name}.service"
        units = self.root / "etc/systemd/system"
        dropins = [*units.glob("tocsin-.service.d/*.conf"), *units.glob(f"{file}.d/*.conf")]
        values: dict[str, list[str]] = {"Environment": []}
        for path in (units / file, *dropins):
            for line in path.read_text().splitlines():
                key, equals, value = line.partition("=")
                if equals and not line.startswith("#"):
                    values[key] = (
                        [*values.get(key, []), value.replace("%p", name).replace("%i", instance)]
                        if value
                        else []
                    )
        return values


@contextmanager
def boot(archive: Path, root: Path) -> Iterator[Machine]:
    """Unpack the archive into `root` and start the machine."""
    root.mkdir()
    subprocess.run(["tar", "-C", str(root), "-xf", str(archive)], check=True)
    namespaces = ["--net", "--mount", "--pid", "--uts", "--fork", "--kill-child"]
    with Process(["unshare", *namespaces, "sh", "-ec", _BOOT, str(root)], name="machine") as first:
        first.wait_for_line("^ready$")
        children = Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text()
        yield Machine(root, int(shlex.split(children)[0]))
