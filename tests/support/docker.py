"""Private Docker engine, and a busybox image built from Debian's static binary.

`dockerd` runs with its own directories, socket and configuration, and changes neither the packet filter nor the
system's engine. It is ready when its socket responds. All containers are removed with it.

Needs root, as `dockerd` does.
"""

from __future__ import annotations

import io
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tarfile
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import psutil
from docker import APIClient

from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tests.support.services import BUSYBOX, DOCKER

IMAGE = "tocsin-test/busybox:1"
# The daemon and its containerd create these whatever their options.
_SYSTEM_DIRECTORIES = tuple(map(Path, ("/etc/docker", "/opt/containerd")))
_APPLETS = (
    "sh",
    "cat",
    "echo",
    "sleep",
    "true",
    "false",
    "id",
    "touch",
    "kill",
    "seq",
    "dd",
    "ls",
    "head",
    "tail",
    "tr",
)
_START_SECONDS = PATIENCE


class DockerEngine:
    """Docker engine; a context manager."""

    def __init__(self, directory: Path) -> None:
        """Configure the engine. `directory` must be short: a Unix socket's path has at most 107 characters."""
        self._dockerd, self._busybox = DOCKER.program(), BUSYBOX.program()
        self._bridge = "none"
        self._cleanup = ExitStack()
        self.directory = directory
        self.url = f"unix://{directory / 'sock'}"
        self._process: Process | None = None

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            for path in _SYSTEM_DIRECTORIES:
                if not path.exists():
                    stack.callback(shutil.rmtree, path, ignore_errors=True)
            # With `--bridge none`, the daemon would delete the bridge of the system's engine.
            if "docker0" in dict(socket.if_nameindex()).values():
                self._bridge = f"tocsin-{secrets.token_hex(4)}"
                self._ip("link", "add", self._bridge, "type", "bridge")
                stack.callback(self._ip, "link", "delete", self._bridge)
            stack.callback(self._remove)
            (self.directory / "daemon.json").write_text("{}")
            self._start()
            stack.callback(self.remove_containers)
            self.import_busybox()
            self._cleanup = stack.pop_all()
        return self

    def _ip(self, *arguments: str) -> None:
        subprocess.run([self._busybox, "ip", *arguments], check=True)

    def restart(self) -> None:
        """Stop the daemon, and start it again on the same data."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(PATIENCE)
        self._start()

    def lose_power(self) -> None:
        """Kill the daemon, its containers and their supervisors, and start it again, as after a power failure."""
        client = self.client()
        programs = [client.inspect_container(item["Id"])["State"]["Pid"] for item in client.containers()]
        client.close()
        supervisors = [psutil.Process(pid).ppid() for pid in programs]
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(PATIENCE)
        for pid in (*supervisors, *programs):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.directory / "exec", ignore_errors=True)  # a reboot empties this directory
        self._start()

    def _start(self) -> None:
        place = self.directory
        command = [
            str(self._dockerd), "--host", self.url, "--data-root", str(place / "data"), "--exec-root", str(place / "exec"),
            "--pidfile", str(place / "pid"), "--config-file", str(place / "daemon.json"),
            "--containerd-namespace", "tocsin-tests", "--containerd-plugins-namespace", "tocsin-tests-plugins",
            "--bridge", self._bridge, "--iptables=false", "--ip6tables=false", "--ip-forward=false",
        ]  # fmt: skip
        self._process = Process(command, cwd=place, name="dockerd")
        self._process.wait_for_line(r"API listen on", timeout=_START_SECONDS)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._cleanup.close()

    def _remove(self) -> None:
        if self._process is not None:
            self._process.stop(timeout=30.0)
        # The engine can leave these mounts behind, the first after a container with the host's network.
        for mount in ("exec/netns/default", "data"):
            subprocess.run(["umount", "--lazy", self.directory / mount], capture_output=True, check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def process(self) -> Process:
        """Return the daemon's process."""
        assert self._process is not None, "the engine is not started"
        return self._process

    def client(self) -> APIClient:
        """Return a Docker SDK client."""
        return APIClient(base_url=self.url, version="auto", timeout=PATIENCE)

    def import_busybox(self) -> None:
        """Build IMAGE."""
        file = io.BytesIO()
        with tarfile.open(fileobj=file, mode="w") as tar:
            for name in ("bin", "tmp", "data", "dev", "proc", "sys", "etc"):
                folder = tarfile.TarInfo(name)
                folder.type, folder.mode = tarfile.DIRTYPE, 0o1777 if name in ("tmp", "data") else 0o755
                tar.addfile(folder)
            tar.add(self._busybox.resolve(), "bin/busybox")
            for applet in _APPLETS:
                link = tarfile.TarInfo(f"bin/{applet}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
        repository, _, tag = IMAGE.partition(":")
        client = self.client()
        client.import_image_from_data(file.getvalue(), repository=repository, tag=tag)
        client.close()

    def containers(self, **filters: Any) -> list[dict[str, Any]]:
        """Return all containers, including those that have exited."""
        client = self.client()
        try:
            return list(client.containers(all=True, filters=filters))
        finally:
            client.close()

    def remove_containers(self) -> None:
        """Kill and remove all containers."""
        client = self.client()
        for item in client.containers(all=True):
            client.remove_container(item["Id"], v=True, force=True)
        client.close()
