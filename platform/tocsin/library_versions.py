"""Versions of the libraries that only one feature needs.

They are checked where the feature is used. A bound in pyproject.toml would also stop the projects that pin another
version and never use the feature. A newer version is refused only if it lacks the private names that tocsin uses,
since a fresh installation gets the newest one.
"""

from __future__ import annotations

import re
from importlib.metadata import PackageNotFoundError, version
from typing import NamedTuple

from tocsin.errors import InvalidError, Problem, TocsinError


class Library(NamedTuple):
    """Feature that needs a library, and its oldest version. `untested`: set if tocsin uses private names."""

    feature: str
    oldest: str
    untested: str = ""


LIBRARIES = {
    # Task groups of earlier versions refuse activities.
    "anyio": Library("anyio in a workflow", "4.14", untested="4.18"),
    # Earlier versions fail with requests 2.32.
    "docker": Library("a worker for containers", "7.1"),
    # Earlier versions count Sundays as holidays in Sweden.
    "holidays": Library("a holiday calendar", "0.107"),
    "kazoo": Library("coordination with ZooKeeper", "2.11", untested="2.12"),
}


class LibraryError(TocsinError):
    """Library that is missing, or whose version a feature cannot use."""

    def __init__(self, name: str, installed: str | None) -> None:
        feature = LIBRARIES[name].feature
        self.detail = (
            f"{feature} does not work with {name} {installed}"
            if installed
            else f"{feature} needs the Python package {name}"
        )
        self.fix = f"run pip install '{requirement_of(name)}'"
        super().__init__(f"{self.detail}; {self.fix}")


def requirement_of(name: str) -> str:
    """Return the tested versions of a library, as pip takes them."""
    _, oldest, untested = LIBRARIES[name]
    return f"{name}>={oldest},<{untested}" if untested else f"{name}>={oldest}"


def check_library(name: str, *, has_private_names: bool = True) -> None:
    """Raise LibraryError if the feature cannot use the installed version of a library."""
    try:
        installed = version(name)
    except PackageNotFoundError:
        raise LibraryError(name, None) from None
    if not has_private_names or _numbers(installed) < _numbers(LIBRARIES[name].oldest):
        raise LibraryError(name, installed)


def check_library_of(variable: str, name: str, *, has_private_names: bool = True) -> None:
    """Check the library of a feature that this variable enables. Raises InvalidError, as for an invalid setting."""
    try:
        check_library(name, has_private_names=has_private_names)
    except LibraryError as error:
        problem = Problem(pointer=variable, code="setting", detail=error.detail, fix=error.fix)
        raise InvalidError([problem]) from None


def _numbers(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text)]
