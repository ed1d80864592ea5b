"""Values that a function has captured from the code that defines it.

A process has one function for each name of an activity or workflow. A definition inside a workflow would therefore
give the values of that workflow to all others.
"""

from __future__ import annotations

import ast
import builtins
import inspect
import textwrap
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import lru_cache
from types import CodeType
from typing import Any


class DefiningDecorator:
    """Base class of `workflow` and `activity`, by which the checks of the source recognize them."""


def describe(name: str, variables: Collection[str]) -> tuple[str, str]:
    """Return the problem of a definition that captures these variables, and its fix."""
    name, names = (
        name if name.isidentifier() else "step",
        ", ".join(sorted(variables)),
    )  # a lambda has no name
    return (
        f"the definition of {name} captures {names}",
        f"all workflows of a worker would share these values. Define `def {name}({names})` at the top level of its "
        "module, and pass the values as arguments",
    )


def captured_variables(function: Any, seen: tuple[int, ...] = ()) -> Iterator[str]:
    """Yield the names of the values in a function's closure and defaults, except for modules and plain functions."""
    if not inspect.isfunction(function):  # a method, a partial or a callable object
        yield "self" if inspect.ismethod(function) else "arguments"
        return
    code = function.__code__
    if function.__defaults__ or function.__kwdefaults__:
        yield from _names_in_defaults(code) - function.__globals__.keys() - vars(builtins).keys()
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        value = None
        with suppress(ValueError):  # the variable is assigned later
            value = cell.cell_contents
        if inspect.isfunction(value):  # such as the function below a decorator
            yield from () if id(value) in seen else captured_variables(value, (*seen, id(value)))
        elif not inspect.ismodule(value):
            yield name


def names_in_defaults(arguments: ast.arguments) -> set[str]:
    """Return the variables that the defaults of parameters read."""
    defaults = filter(None, (*arguments.defaults, *arguments.kw_defaults))
    return {node.id for default in defaults for node in ast.walk(default) if isinstance(node, ast.Name)}


@lru_cache(1000)
def _names_in_defaults(code: CodeType) -> set[str]:
    """Read the source, because `customer=customer` and `limit=10` look the same in a function."""
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(code)))
        return names_in_defaults(next(node for node in ast.walk(tree) if isinstance(node, ast.arguments)))
    except OSError, SyntaxError, StopIteration:
        return {"defaults"}
