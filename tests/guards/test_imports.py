"""`platform/` does not shadow the standard library."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.paths import ROOT


def _import_platform(directory: object) -> int:
    code = "import platform; platform.system()"
    return subprocess.run(
        [sys.executable, "-c", code], cwd=str(directory), capture_output=True, check=False
    ).returncode


def test_platform_is_the_standard_library_s() -> None:
    assert not (ROOT / "platform" / "__init__.py").exists()
    assert not (ROOT / "platform.py").exists()
    assert _import_platform(ROOT) == 0


def test_guard_sees_a_shadowed_platform(tmp_path_factory: pytest.TempPathFactory) -> None:
    shadowed = tmp_path_factory.mktemp("shadowed")
    (shadowed / "platform").mkdir()
    assert _import_platform(shadowed) == 0
    (shadowed / "platform" / "__init__.py").touch()
    assert _import_platform(shadowed) != 0
