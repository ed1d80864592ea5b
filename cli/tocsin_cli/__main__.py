"""The command `tocsin`, and `python -m tocsin_cli`. tocsin-client has this module, but none of the commands."""

from __future__ import annotations

import os
import shutil
import sys
from typing import NoReturn

import tocsin_cli.installation  # noqa: F401  (refuses mixed versions)
from tocsin.client_package import FullPackageError


def main() -> NoReturn:
    """Run the command line."""
    try:
        from tocsin_cli.main import main as run_command
    except FullPackageError:
        _run_other_installation()
    run_command()


def _run_other_installation() -> NoReturn:
    """Run the next `tocsin` on PATH, which the virtual environment of an application must not hide."""
    own_directory = os.path.realpath(os.path.dirname(sys.argv[0]))
    path = os.pathsep.join(entry for entry in os.get_exec_path() if os.path.realpath(entry) != own_directory)
    if command := shutil.which("tocsin", path=path):
        os.execve(command, [command, *sys.argv[1:]], {**os.environ, "PATH": path})
    sys.exit(f"error: {FullPackageError('The command tocsin')}")


if __name__ == "__main__":
    main()
