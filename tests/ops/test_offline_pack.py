"""Packed images have the same content whenever they are built, and list their components."""

from __future__ import annotations

import io
import json
import random
import sys
import tarfile

from tests.support.paths import ROOT

sys.path.append(str(ROOT / "ops/offline"))

import pack

STATUS = """\
Package: python3
Status: install ok installed
Architecture: amd64
Version: 3.11.2-1+b1

Package: removed
Status: deinstall ok config-files
Architecture: all
Version: 1
"""
METADATA = "Metadata-Version: 2.4\nName: Some_Package\nVersion: 1.0+local\nLicense-Expression: MIT\n\nText\n"
FILES = {
    "etc/shadow": "root:*:{seed}:0:99999:7:::\n",
    "opt/lib/some_package-1.0.dist-info/METADATA": METADATA,
    "usr/bin/perl": "perl",
    "usr/share/doc/perl/README": "text {seed}",
    "var/lib/dpkg/status": STATUS,
    "var/log/dpkg.log": "line {seed}",
}


def _export(seed: int) -> tarfile.TarFile:
    """Return a container's files, in an order and with times that depend on the seed."""
    buffer = io.BytesIO()
    names = random.Random(seed).sample(sorted(FILES), len(FILES))
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name in names:
            content = FILES[name].replace("{seed}", str(seed)).encode()
            first, second = (name, f"{name}5") if seed % 2 else (f"{name}5", name)
            entry = tarfile.TarInfo(first if name == "usr/bin/perl" else name)
            entry.size, entry.mtime, entry.uname = len(content), seed, f"user-{seed}"
            archive.addfile(entry, io.BytesIO(content))
            if name == "usr/bin/perl":
                link = tarfile.TarInfo(second)
                link.type, link.linkname = tarfile.LNKTYPE, first
                archive.addfile(link)
    buffer.seek(0)
    return tarfile.open(fileobj=buffer)


def _packed(seed: int) -> bytes:
    layer = io.BytesIO()
    pack.packed(_export(seed), layer, 1_700_000_000)
    return layer.getvalue()


def test_content_does_not_depend_on_the_time_or_order_of_the_build() -> None:
    assert len({_packed(seed) for seed in range(6)}) == 1


def test_layer_has_all_files_except_caches_logs_and_documentation() -> None:
    with tarfile.open(fileobj=io.BytesIO(_packed(1))) as layer:
        assert layer.getnames() == [
            "etc/shadow",
            "opt/lib/some_package-1.0.dist-info/METADATA",
            "usr/bin/perl",
            "usr/bin/perl5",
            "var/lib/dpkg/status",
            pack.SBOM,
        ]
        link = layer.extractfile("usr/bin/perl5")
        assert link is not None
        assert link.read() == b"perl"


def test_components_are_listed() -> None:
    with tarfile.open(fileobj=io.BytesIO(_packed(1))) as layer:
        components = json.load(layer.extractfile(pack.SBOM))["components"]  # type: ignore[arg-type]
    assert [component["purl"] for component in components] == [
        "pkg:deb/debian/python3@3.11.2-1%2Bb1?arch=amd64",
        "pkg:pypi/some-package@1.0%2Blocal",
    ]
    assert components[1]["licenses"] == [{"expression": "MIT"}]
