"""A private Debian machine that boots systemd: a root directory in namespaces, without external network access."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tests.support.services import MMDEBSTRAP
from tests.support.tools import cached

_PATH = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
_NAMESPACES = ("--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup")
# The container interface of systemd. The host is out of reach: /sys and /proc/sys are read-only, /dev has no disks, and the
# capabilities for the clock, modules and the kernel's log are dropped.
_BOOT = """
mount --make-rprivate / && mount --bind "$0" "$0" && cd "$0"
hostname machine && ip link set lo up
echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6
mount -t proc proc proc && mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys && mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run && mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts dev/shm && mount -t tmpfs tmpfs dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts && ln -s pts/ptmx dev/ptmx
mkfifo booted && { cat booted & }
pivot_root . mnt && umount --lazy /mnt
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read \\
  env -i container=tests /lib/systemd/systemd --unit=booted.service
"""
_BOOTED = """
[Unit]
Requires=multi-user.target
After=multi-user.target
[Service]
ExecStart=sh -c 'echo booted >/booted'
"""


def debian(packages: str) -> Path:
    """Return an archive with a minimal Debian 12 that has downloaded these packages, but not installed them."""

    def make(directory: Path) -> None:
        directory.mkdir()
        install = f"apt-get --yes --no-install-recommends --download-only install {packages}"
        apt = f'APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" {install}'
        options = ["--variant=minbase", "--include=ca-certificates,systemd-sysv,dbus", "--skip=cleanup/apt"]
        command = [str(MMDEBSTRAP.program()), "--quiet", *options, f"--customize-hook={apt}", "bookworm"]
        result = subprocess.run(
            [*command, str(directory / "root.tar")], capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stderr

    return cached("debian-12-systemd-" + packages.replace(" ", "-"), make) / "root.tar"


class Machine:
    """A running machine. Its files are below `root`."""

    def __init__(self, root: Path, pid: int) -> None:
        self.root, self.pid = root, pid

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a shell command as root."""
        enter = ["nsenter", f"--target={self.pid}", *_NAMESPACES, "env", "-i", _PATH]
        return subprocess.run(
            [*enter, "bash", "-ec", command],
            input="", capture_output=True, text=True, check=False, timeout=5 * PATIENCE,
        )  # fmt: skip

    def run(self, command: str) -> str:
        """Run a shell command as root, which must succeed, and return its output."""
        result = self.attempt(command)
        assert result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
        return result.stdout

    def write(self, path: str, text: str) -> None:
        """Write a file of the machine, and create its directory."""
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)


@contextmanager
def _control_group() -> Iterator[Path]:
    """Create a control group below this process's own, and remove it with its subgroups."""
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    hierarchy = next(mount[1] for mount in mounts if mount[2] == "cgroup2")
    parent = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    group = Path(hierarchy, parent, f"tocsin-tests-{uuid4().hex}")
    group.mkdir()
    try:
        yield group
    finally:
        subprocess.run(["find", str(group), "-depth", "-type", "d", "-delete"], check=True)


@contextmanager
def boot(archive: Path, root: Path) -> Iterator[Machine]:
    """Unpack the archive into `root` and start the machine. IPv6 is disabled in its network namespace."""
    root.mkdir()
    subprocess.run(["tar", "-C", str(root), "-xf", str(archive)], check=True)
    (root / "etc/systemd/system/booted.service").write_text(_BOOTED)
    (root / "etc/hostname").write_text("machine\n")
    (root / "etc/dpkg/dpkg.cfg.d/fast").write_text("force-unsafe-io\n")
    with _control_group() as group:
        join = ["sh", "-ec", 'echo $$ >"$0/cgroup.procs"; exec "$@"', str(group)]
        unshare = ["unshare", *_NAMESPACES, "--fork", "--kill-child"]
        script = ["sh", "-ec", _BOOT, str(root)]
        with Process([*join, *unshare, *script], name="machine") as process:
            process.wait_for_line("^booted$")
            pid = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
            try:
                yield Machine(root, pid)
            finally:
                # `unshare` returns when the last process of the machine has ended, so the group is empty then.
                os.kill(pid, signal.SIGKILL)
                process.wait()
