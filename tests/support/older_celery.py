"""Celery 5.6, which most apps use, while the environment has the newest version.

    python -m tests.support.older_celery [ARGUMENTS OF PYTEST]

The tests run in a second environment, because many of their processes get their own PYTHONPATH.
"""

from __future__ import annotations

import os
import sys
import sysconfig
import venv
from pathlib import Path

from tests.support.tools import cached, install_packages

_PACKAGES = ("celery==5.6.3", "kombu==5.6.*", "redis<6.5")


def packages() -> Path:
    """Return a directory for PYTHONPATH."""
    return cached("celery-5.6", lambda directory: install_packages(directory, "--no-deps", *_PACKAGES))


def python() -> Path:
    """Return an interpreter that finds these packages before those of this environment."""
    directory, own_packages = Path(sys.prefix, "celery-5.6"), Path(sysconfig.get_path("purelib"))
    venv.create(directory, symlinks=True)
    lines = f"{packages()}\nimport site; site.addsitedir({str(own_packages)!r})\n"
    (directory / own_packages.relative_to(sys.prefix) / "tocsin.pth").write_text(lines)
    return directory / "bin/python"


if __name__ == "__main__":
    interpreter = str(python())
    os.execv(interpreter, [interpreter, "-m", "pytest", *sys.argv[1:]])
