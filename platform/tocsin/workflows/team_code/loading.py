"""Import of a team's workflow modules, after the setup of Django if DJANGO_SETTINGS_MODULE is set."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import reduce
from importlib import import_module
from importlib.util import find_spec

from tocsin.errors import InvalidError, Problem
from tocsin.workflows.errors import describe
from tocsin.workflows.event_loop.loop import patch_asyncio

DJANGO_SETTINGS = "DJANGO_SETTINGS_MODULE"


def import_modules(names: Iterable[str], setting: str = "TOCSIN_WORKFLOWS") -> None:
    """Import modules. Raises InvalidError, whose cause is the error of a module or of Django."""
    names = list(names)
    loggers = [logger for logger in logging.root.manager.loggerDict.values() if _is_enabled(logger)]
    if setting == "TOCSIN_WORKFLOWS":
        patch_asyncio()  # first, for modules that keep its functions in other places than their variables
    django_error = _set_up_django()
    for name in names:
        try:
            import_module(name)
        except (Exception, SystemExit) as error:
            fix = "correct the error in the module"
            if isinstance(error, ImportError):
                fix = "install the module or add its directory to PYTHONPATH, and correct errors in it"
            if name.endswith(".py"):
                fix = f"write the module's name instead of its file: {name[:-3].replace('/', '.')}"
            elif "django" in sys.modules and not os.environ.get(DJANGO_SETTINGS):
                fix += f"; if it uses Django, set {DJANGO_SETTINGS}"
            if django_error and not uses_django():
                break
            raise _invalid(setting, f"module {name} cannot be imported", error, fix) from error
    # A module may prepare the path of the settings, and then set up Django itself.
    if django_error and not uses_django():
        raise django_error
    if setting == "TOCSIN_WORKFLOWS":
        _perform_lazy_imports({name.partition(".")[0] for name in names})
    for logger in loggers:  # by default, a configuration such as Django's LOGGING disables existing loggers
        logger.disabled = False  # type: ignore[union-attr]
    if uses_django():
        import_module("django.db").connections.close_all()


def uses_django() -> bool:
    """Return whether Django is set up in this process."""
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


def is_library(package: str, path: str) -> bool:
    """Return whether a top-level package at this path belongs to Python or to tocsin, or is installed."""
    if package in sys.stdlib_module_names or package == "tocsin":
        return True
    return "site-packages" in path or "dist-packages" in path


def _perform_lazy_imports(listed_packages: Collection[str]) -> None:
    """Import the team's modules that are only lazily imported: a restarted worker must know their activities."""
    visited: set[str] = set()
    while pending := sorted(sys.lazy_modules - visited):
        visited.update(pending)
        for name in pending:
            package, *attributes = name.split(".")
            # A module that fails here fails again where the code uses it, and that error is reported.
            with suppress(Exception, SystemExit):
                if package in listed_packages or _is_team_package(package):
                    # Importing `shop.pay` directly would replace the package's lazy name `pay` with the module.
                    reduce(getattr, attributes, import_module(package))


def _is_team_package(package: str) -> bool:
    spec = find_spec(package)
    if spec is None:
        return False
    return not is_library(package, spec.origin or next(iter(spec.submodule_search_locations or ()), ""))


def _is_enabled(logger: object) -> bool:
    return isinstance(logger, logging.Logger) and logger.name.startswith("tocsin") and not logger.disabled


def _set_up_django() -> InvalidError | None:
    """Set up Django if it is configured and installed; return the error."""
    settings = os.environ.get(DJANGO_SETTINGS)
    if settings and not uses_django() and find_spec("django"):
        try:
            import_module("django").setup()
        except (Exception, SystemExit) as error:
            fix = "add the project's directory to PYTHONPATH, and correct errors in the settings"
            return _invalid(DJANGO_SETTINGS, f"Django cannot be set up with {settings}", error, fix)
    return None


def _invalid(variable: str, failure: str, cause: BaseException, fix: str) -> InvalidError:
    error = InvalidError(
        [Problem(pointer=variable, code="setting", detail=f"{failure}: {describe(cause)}", fix=fix)]
    )
    error.__cause__ = cause
    return error
