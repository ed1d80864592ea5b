"""Print the methods of dependencies that classes of the source override, as `package.Class.method`.

This is a program, because some modules can only be imported with Django's settings.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from importlib import import_module

import django
from django.conf import settings

from tests.guards.sources import PACKAGES, modules


def package_of(cls: type) -> str:
    return cls.__module__.partition(".")[0]


def classes_in(scope: object, module: str) -> Iterator[type]:
    for name, value in list(vars(scope).items()):
        if isinstance(value, type) and (value.__module__, value.__name__) == (module, name):
            yield value
            yield from classes_in(value, module)


def overridden_by(cls: type) -> Iterator[str]:
    """Yield the methods of other packages that a class or one of its mixins hides, except special methods."""
    own_names: set[str] = set()
    for base in cls.__mro__:
        names = {
            name
            for name, value in vars(base).items()
            if (inspect.isroutine(value) or isinstance(value, property)) and not name.startswith("__")
        }
        if package_of(base) in PACKAGES:
            own_names |= names
        elif package_of(base) not in sys.stdlib_module_names:
            yield from (f"{package_of(base)}.{base.__name__}.{name}" for name in own_names & names)
            own_names -= names


if __name__ == "__main__":
    settings.configure(INSTALLED_APPS=["django_celery_beat"])
    django.setup()
    for package, folder in PACKAGES.items():
        for path, source in modules(package):
            if "\nclass " in source:
                module = ".".join(path.relative_to(folder.parent).with_suffix("").parts).removesuffix(
                    ".__init__"
                )
                for cls in classes_in(import_module(module), module):
                    print(*overridden_by(cls))
