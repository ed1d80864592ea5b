"""Secret files of a container: in /run/secrets, in memory, read-only, never on a disk of the engine.

The engine can copy files only into a container's layers or its volumes, and a volume in memory exists only while a
running container mounts it. Therefore the job's container is created with an anonymous volume of type tmpfs, and a
second container, the holder, mounts the same volume and runs a small program that sleeps. The files are copied into
the volume, the job's container starts, and the holder is removed. The volume with its files is removed with the job's
container, also if that continues under another worker.

The holder is created from the job's image, has no network and no secrets in its definition, and ends by itself after
HOLD_SECONDS if this worker dies.

Weakness: two containers are started instead of one. The holder's program exists only for the processors in
`_PROGRAMS`.
"""

from __future__ import annotations

import io
import struct
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from docker import APIClient
from docker.errors import APIError
from docker.types import DriverConfig, Mount

from tocsin.model.tasks.docker_task import MEBI, SECRETS_PATH
from tocsin_tasks.containers.engine import RefusedError

HOLD_SECONDS = 60
_SIZE = MEBI
_HOLD = "/.tocsin-hold"
# Machine code: nanosleep(time, NULL), then exit(0). The time, two 64-bit numbers, follows the code.
_PROGRAMS = {
    "amd64": (62, "488d3d1200000031f6b8230000000f0531ffb83c0000000f05"),
    "arm64": (183, "e0000010010080d2a80c80d2010000d4000080d2a80b80d2010000d4"),
}


def volume_of(user: str) -> Mount:
    """Return the volume of the job's container. `user` is `uid:gid`; its group may read the files, no user may write.

    An anonymous volume cannot be mounted read-only, so the files belong to root instead.
    """
    options = f"size={_SIZE},mode=0550,uid=0,gid={user.partition(':')[2]},nosuid,nodev,noexec"
    driver = DriverConfig("local", {"type": "tmpfs", "device": "tmpfs", "o": options})
    return Mount(SECRETS_PATH, None, type="volume", no_copy=True, driver_config=driver)


@contextmanager
def filled(client: APIClient, container: str, files: Mapping[str, str], user: str) -> Iterator[None]:
    """Context in which the created container has its secret files and can be started.

    Raises RefusedError and the SDK's errors.
    """
    if not files:
        yield
        return
    container_info = client.inspect_container(container)
    volume = next(mount["Name"] for mount in container_info["Mounts"] if mount["Destination"] == SECRETS_PATH)
    holder = _create_holder(client, container_info["Image"], volume)
    try:
        client.put_archive(holder, "/", _archive({_HOLD[1:]: _program(client)}, 0o755, "0:0"))
        client.start(holder)
        client.put_archive(
            holder,
            SECRETS_PATH,
            _archive({n: t.encode() for n, t in files.items()}, 0o440, "0:" + user.partition(":")[2]),
        )
        yield
    finally:
        _remove(client, holder)


def _create_holder(client: APIClient, image: str, volume: str) -> str:
    host = client.create_host_config(
        mounts=[Mount(SECRETS_PATH, volume, type="volume", no_copy=True)],
        network_mode="none",
        cap_drop=["ALL"],
        security_opt=["no-new-privileges"],
        auto_remove=True,
        mem_limit=8 * MEBI,
        pids_limit=8,
    )
    container: str = client.create_container(
        image=image, entrypoint=[_HOLD], command=[], user="65534:65534", host_config=host
    )["Id"]
    return container


def _remove(client: APIClient, holder: str) -> None:
    """Remove the holder without its volume, which the job's container also uses."""
    try:
        client.remove_container(holder, force=True)
    except APIError as error:
        if error.status_code not in (404, 409):  # the holder removes itself
            raise


def _program(client: APIClient) -> bytes:
    processor = str(client.version().get("Arch"))
    if processor not in _PROGRAMS:
        raise RefusedError(400, f"secret files are not supported on {processor}; use env instead")
    machine, code = _PROGRAMS[processor]
    return program(machine, bytes.fromhex(code))


def program(machine: int, code: bytes) -> bytes:
    """Return an ELF file (System V ABI, chapter 4) with one segment: headers, code, and the time."""
    start = 0x400000
    headers = 64 + 56
    size = headers + len(code) + 16
    ident = b"\x7fELF" + bytes([2, 1, 1]) + bytes(9)
    elf = struct.pack(
        "<16sHHIQQQIHHHHHH", ident, 2, machine, 1, start + headers, 64, 0, 0, 64, 56, 1, 0, 0, 0
    )
    segment = struct.pack("<IIQQQQQQ", 1, 5, 0, start, start, size, size, 0x1000)
    return elf + segment + code + struct.pack("<QQ", HOLD_SECONDS, 0)


def _archive(files: Mapping[str, bytes], mode: int, user: str) -> bytes:
    uid, _, gid = user.partition(":")
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, content in files.items():
            entry: Any = tarfile.TarInfo(name)
            entry.size, entry.mode, entry.uid, entry.gid = len(content), mode, int(uid), int(gid)
            tar.addfile(entry, io.BytesIO(content))
    return out.getvalue()
