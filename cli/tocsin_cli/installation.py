"""Refusal of an installation in which tocsin and tocsin-client have overwritten each other's files.

Importing this module makes the check. `__main__` and `main` both import it before the rest of tocsin, because
either of them may come from a release without the check.
"""

import os
import sys
from glob import glob


def _version(distribution: str) -> str | None:
    """Return the version that is installed in the same folder. `importlib.metadata` would slow every command."""
    names = glob(f"{distribution}-*.dist-info", root_dir=os.path.dirname(os.path.dirname(__file__)))
    return names[0].removesuffix(".dist-info").partition("-")[2] if names else None


if (_client := _version("tocsin_client")) and (_full := _version("tocsin")) and _client != _full:
    sys.exit(
        f"error: tocsin {_full} and tocsin-client {_client} are both installed, and their files are mixed. "
        "Run `pip uninstall tocsin tocsin-client`, then install only tocsin."
    )
