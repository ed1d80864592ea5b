"""Errors for the modules that the package tocsin-client lacks.

That package has a subset of tocsin's files and no placeholders, so it cannot break an installation of the full one.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import ModuleType

_PACKAGES = ("tocsin", "tocsin_tasks", "tocsin_cli", "beatshard")


class FullPackageError(ModuleNotFoundError):
    """Import of a module that tocsin-client lacks."""

    def __init__(self, subject: str) -> None:
        # Without `name`, because `from package import module` would otherwise replace this text.
        super().__init__(
            f"{subject} is not part of tocsin-client. Beats, workers, the API and the command line need the full "
            "package: uninstall tocsin-client, then install tocsin."
        )


class MissingModuleFinder:
    """Last finder of `sys.meta_path`, which is asked only for modules that do not exist."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> None:
        """Raise FullPackageError for a module in one of tocsin's packages."""
        if path is not None and name.partition(".")[0] in _PACKAGES:
            raise FullPackageError(name)
