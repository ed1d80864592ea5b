"""Pack a built image into a smaller, reproducible one with a list of its components.

    ops/offline/pack.py SOURCE TAG

The files of SOURCE become one layer: sorted, with one modification time, without caches, logs and documentation. So
images from the same packages and wheels have the same ID, whenever and wherever they are built. The modification time
is SOURCE_DATE_EPOCH, by default that of the last commit.

The components (system packages, Python and its distributions) are in /usr/share/sbom/tocsin.cdx.json, in CycloneDX 1.6.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from email.parser import HeaderParser
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote

SBOM = "usr/share/sbom/tocsin.cdx.json"
_DROPPED = re.compile(
    r"(usr/share/(doc|info|lintian|locale|man)|var/(cache|log|lib/apt)|tmp|run)/.+|\.dockerenv"
    r"|etc/(passwd|group|shadow|gshadow|subuid|subgid)-|var/lib/dpkg/.+-old|.+/conda-meta/history"
)
_METADATA = re.compile(r".+\.dist-info/METADATA")
_CONDA_RECORD = re.compile(r".+/conda-meta/.+\.json")
_SHADOW_DAY = re.compile(rb"^([^:]*:[^:]*:)\d+", re.MULTILINE)  # day on which the password was changed last


def packed(export: tarfile.TarFile, layer: IO[bytes], epoch: int) -> None:
    """Write the normalised files of a container to `layer`, with the list of components."""
    members = {member.name.removeprefix("./"): member for member in export if not _is_dropped(member.name)}
    aliases = _aliases(members)
    components: list[dict[str, Any]] = []
    with tarfile.open(fileobj=layer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for name in sorted(members):
            source, first = aliases.get(name, (name, name))
            member, content = members[source], b""
            if member.isfile() and name == first:
                content = export.extractfile(member).read()  # type: ignore[union-attr]
            if name in ("etc/shadow", "etc/gshadow"):
                content = _SHADOW_DAY.sub(rb"\g<1>%d" % (epoch // 86400), content)
            elif name == "var/lib/dpkg/status":
                components += _debian_packages(content.decode())
            elif name == "opt/tocsin/pyvenv.cfg":
                components.append(_interpreter(content.decode()))
            elif _CONDA_RECORD.fullmatch(name):
                components.append(_conda_package(content))
                continue  # the record has paths of the machine that made the base image
            elif _METADATA.fullmatch(name):
                components.append(_distribution(content.decode()))
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.uid, entry.gid = member.type, member.mode, member.uid, member.gid
            entry.linkname, entry.size, entry.mtime = member.linkname, len(content), epoch
            if name != first:
                entry.type, entry.linkname = tarfile.LNKTYPE, first
            archive.addfile(entry, io.BytesIO(content))
        text = json.dumps(bill_of_materials(components), indent=1, sort_keys=True).encode()
        entry = tarfile.TarInfo(SBOM)
        entry.mode, entry.size, entry.mtime = 0o644, len(text), epoch
        archive.addfile(entry, io.BytesIO(text))


def _is_dropped(name: str) -> bool:
    return _DROPPED.fullmatch(name.removeprefix("./")) is not None


def _aliases(members: dict[str, tarfile.TarInfo]) -> dict[str, tuple[str, str]]:
    """Map each hard-linked name to the name that has the content in the export, and the first name of its group."""
    names: dict[str, set[str]] = {}
    for name, member in members.items():
        if member.islnk():
            target = member.linkname.removeprefix("./")
            names.setdefault(target, {target}).add(name)
    return {name: (target, min(group)) for target, group in names.items() for name in group}


def _debian_packages(status: str) -> Iterator[dict[str, Any]]:
    for paragraph in status.split("\n\n"):
        package = HeaderParser().parsestr(paragraph)
        if package["Status"] == "install ok installed":
            name, version, architecture = package["Package"], package["Version"], package["Architecture"]
            purl = f"pkg:deb/debian/{quote(name, safe='')}@{quote(version, safe='')}?arch={architecture}"
            yield {"type": "library", "name": name, "version": version, "purl": purl, "bom-ref": purl}


def _interpreter(venv_settings: str) -> dict[str, Any]:
    """Return the component for Python itself, which is not a Debian package in the official image."""
    (version,) = re.findall(r"^version = (.+)$", venv_settings, re.MULTILINE)
    purl = f"pkg:generic/python@{version}"
    return {"type": "application", "name": "python", "version": version, "purl": purl, "bom-ref": purl}


def _conda_package(record: bytes) -> dict[str, Any]:
    package = json.loads(record)
    name, version = package["name"], package["version"]
    purl = f"pkg:conda/{name}@{quote(version, safe='')}?channel=conda-forge"
    return {"type": "library", "name": name, "version": version, "purl": purl, "bom-ref": purl}


def _distribution(metadata: str) -> dict[str, Any]:
    distribution = HeaderParser().parsestr(metadata)
    name = re.sub(r"[-_.]+", "-", distribution["Name"]).lower()
    version = distribution["Version"]
    purl = f"pkg:pypi/{name}@{quote(version, safe='')}"
    component = {"type": "library", "name": name, "version": version, "purl": purl, "bom-ref": purl}
    if expression := distribution["License-Expression"]:
        component["licenses"] = [{"expression": expression}]
    return component


def bill_of_materials(components: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the list of components in CycloneDX, without a creation time."""
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": {"type": "container", "name": "tocsin"}},
        "components": sorted(components, key=lambda component: str(component["purl"])),
    }


def load(source: str, tag: str, epoch: int) -> str:
    """Pack the image `source` as `tag`; return its ID."""
    created = subprocess.run(["docker", "create", source], capture_output=True, text=True, check=True)
    container = created.stdout.strip()
    with (
        tempfile.TemporaryFile() as files,
        tempfile.TemporaryFile() as layer,
        tempfile.TemporaryFile() as image,
    ):
        try:
            subprocess.run(["docker", "export", container], stdout=files, check=True)
        finally:
            subprocess.run(["docker", "rm", container], stdout=subprocess.DEVNULL, check=True)
        files.seek(0)
        with tarfile.open(fileobj=files) as export:
            packed(export, layer, epoch)
        layer.seek(0)
        digest = hashlib.file_digest(layer, "sha256").hexdigest()
        config = json.dumps(_config(source, digest), sort_keys=True).encode()
        name = hashlib.sha256(config).hexdigest()
        manifest = [{"Config": f"{name}.json", "RepoTags": [tag], "Layers": [f"{digest}.tar"]}]
        with tarfile.open(fileobj=image, mode="w") as archive:
            for file, content in ((f"{name}.json", config), ("manifest.json", json.dumps(manifest).encode())):
                entry = tarfile.TarInfo(file)
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
            entry = tarfile.TarInfo(f"{digest}.tar")
            entry.size = layer.seek(0, os.SEEK_END)
            layer.seek(0)
            archive.addfile(entry, layer)
        image.seek(0)
        subprocess.run(["docker", "load", "--quiet"], stdin=image, stdout=subprocess.DEVNULL, check=True)
    return f"sha256:{name}"


def _config(source: str, digest: str) -> dict[str, Any]:
    command = ["docker", "image", "inspect", source]
    (image,) = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    names = ("User", "Env", "Entrypoint", "Cmd", "WorkingDir")
    return {
        "architecture": image["Architecture"],
        "os": image["Os"],
        "config": {name: image["Config"][name] for name in names if image["Config"].get(name)},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }


def _epoch() -> int:
    if text := os.environ.get("SOURCE_DATE_EPOCH"):
        return int(text)
    command = ["git", "-C", str(Path(__file__).parent), "log", "-1", "--format=%ct"]
    return int(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: ops/offline/pack.py SOURCE TAG")
    print(load(sys.argv[1], sys.argv[2], _epoch()))
