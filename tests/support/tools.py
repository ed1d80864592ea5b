"""Packages and files that tests fetch once and share, in build/tools."""

from __future__ import annotations

import fcntl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.paths import ROOT

_CACHE = ROOT / "build/tools"


def cached(name: str, fill: Callable[[Path], None]) -> Path:
    """Return the directory `name` in the cache. An interrupted download leaves no incomplete directory."""
    _CACHE.mkdir(parents=True, exist_ok=True)
    with (_CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (_CACHE / name).is_dir():
            with TemporaryDirectory(dir=_CACHE) as temporary:
                fill(Path(temporary, "new"))
                Path(temporary, "new").rename(_CACHE / name)
    return _CACHE / name


def uv(*arguments: str | Path) -> None:
    """Run uv with a cache in the checkout."""
    subprocess.run(
        [sys.executable, "-m", "uv", "--quiet", f"--cache-dir={_CACHE / 'uv'}", *arguments], check=True
    )


def install_packages(directory: Path, *requirements: str | Path) -> None:
    """Install Python packages into a directory for PYTHONPATH."""
    uv("pip", "install", "--python", sys.executable, "--target", directory, *requirements)


def install_track(directory: Path) -> Path:
    """Install tocsin-track alone into a directory for PYTHONPATH, and return the directory."""
    install_packages(directory, "--no-deps", "--reinstall", ROOT / "track")
    return directory
