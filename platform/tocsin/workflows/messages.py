"""Messages to a running workflow, and the functions that handle them.

A *signal* informs the workflow. A *query* reads from it and changes nothing. An *update* is validated, changes the
workflow and returns a result. The functions are defined inside the workflow's code, so they can use its variables. A
message that arrives before its function is defined waits for it.

A sender names a message by a text, or by a method of a protocol that declares its types: `Basket.add`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MethodType
from typing import Any, Concatenate, ParamSpec, TypeVar

from tocsin.workflows import data

P = ParamSpec("P")
R = TypeVar("R")
Function = Callable[..., Any]
Method = Callable[Concatenate[Any, P], R]  # declaration of a message


@dataclass(slots=True)
class Update:
    """Function that handles updates. `validator` sets another one that can refuse them by raising."""

    function: Function
    check: Function | None = None

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the function from the workflow's own code."""
        return self.function(*args, **kwargs)

    def validator(self, function: Function) -> Function:
        """`@change.validator`: runs first, with the same arguments; an exception refuses the update."""
        self.check = function
        return function


@dataclass(slots=True)
class Handlers:
    """Functions of one workflow, by name."""

    signals: dict[str, Function] = field(default_factory=dict)
    queries: dict[str, Function] = field(default_factory=dict)
    updates: dict[str, Update] = field(default_factory=dict)
    early: list[dict[str, Any]] = field(default_factory=list)  # signals without a function yet
    early_updates: list[dict[str, Any]] = field(default_factory=list)

    def take_early(self, name: str) -> list[dict[str, Any]]:
        """Return and remove the signals of this name that arrived before their function, in their order."""
        signals = [signal for signal in self.early if signal["name"] == name]
        self.early = [signal for signal in self.early if signal["name"] != name]
        return signals


def call(function: Function, values: data.Values) -> Any:
    """Call a function with packed arguments; return its result or coroutine. Raises TypeError, ValueError."""
    args, kwargs = data.unpack(function, values)
    return function(*args, **kwargs)


def pack(message: str | Function, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return name and arguments of a message as JSON. Raises TypeError if they do not fit its declaration."""
    if isinstance(message, str):
        return {"name": message, "args": data.to_json(list(args)), "kwargs": data.to_json(dict(kwargs))}
    method = _bound(message)
    return {"name": method.__name__, **data.pack(method, args, kwargs)}


def result_of(message: str | Function, value: Any) -> Any:
    """Return the answer to a message with its declared type. Raises ValueError if it has another type."""
    return value if isinstance(message, str) else data.result_of(_bound(message), value)


def _bound(method: Function) -> Function:
    """Return the declaration of a message without its parameter `self`."""
    if not inspect.isfunction(method) or next(iter(inspect.signature(method).parameters), "") != "self":
        raise TypeError(
            f"{method!r:.80} is not a message: give its name, or a method of a class such as Basket.add"
        )
    return MethodType(plain(method, "the declaration of a message"), object())


def has_its_variables(function: Function) -> bool:
    """Return whether all variables of the workflow that the function uses have a value."""
    try:
        _ = [cell.cell_contents for cell in getattr(function, "__closure__", None) or ()]
    except ValueError:  # an empty cell
        return False
    return True


def known(functions: dict[str, Any]) -> str:
    """Return the names of functions, for an error."""
    return ", ".join(sorted(functions)) or "none"


def plain(function: Function, what: str) -> Function:
    """Return the function. Raises TypeError if it is async."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{what} cannot be async: write `def {function.__name__}`")
    return function
