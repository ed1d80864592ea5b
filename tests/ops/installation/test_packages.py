"""Wheel, source archive and Git URL install the same files."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.ops.installation.conftest import ROOT, install
from tests.ops.installation.tools import python_packages

pytestmark = pytest.mark.slow


def _files(directory: Path) -> dict[str, bytes]:
    """Return the content of the installed packages, without pip's notes about their origin."""
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file() and ".dist-info" not in str(path)
    }


@pytest.mark.gate
@pytest.mark.long
def test_source_archive_and_git_url_install_the_same(tmp_path: Path) -> None:
    clone = tmp_path / "clone"
    subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", str(ROOT), str(clone)], check=True)
    code = "import sys, hatchling.build as b; print(b.build_sdist(sys.argv[1]))"
    archive = subprocess.run(
        [sys.executable, "-c", code, str(tmp_path)],
        cwd=clone, env={"PYTHONPATH": str(python_packages("hatchling"))}, capture_output=True, text=True, check=True,
    ).stdout.split()[-1]  # fmt: skip

    expected = _files(install(str(clone), tmp_path / "folder"))
    assert "tocsin_cli/ops/prometheus/alerts.yml" in expected
    assert _files(install(str(tmp_path / archive), tmp_path / "archive")) == expected
    assert _files(install(f"git+file://{clone}", tmp_path / "git")) == expected
