"""Undo the changes that a query or a validator makes to the variables of its workflow.

Such a change is in no history, so the next worker would continue with other values. It happens easily:
`items.sort()`, or reading a missing key of a `defaultdict`.

Cost: a shallow copy of each container and object that the function can reach through its closure and its defaults.

Weakness: variables of modules, iterators, and other objects of the standard library such as `asyncio.Queue` are not
restored.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from operator import is_
from types import CellType, FunctionType, MemberDescriptorType, MethodType, SimpleNamespace
from typing import Any

_CONSTANTS = frozenset({str, bytes, int, float, bool, type(None)})
_UNSET = object()
_Save = tuple[Any, list[Any]]  # an object with its parts


@contextmanager
def changes_undone(function: Callable[..., Any]) -> Iterator[None]:
    """Restore the variables of this function, and the objects in them, at the end of the block."""
    saved = _snapshot(function)
    try:
        yield
    finally:
        for value, parts in saved:
            now = _parts(value)
            if len(now) != len(parts) or not all(map(is_, now, parts, strict=False)):
                _restore(value, parts)


def _snapshot(function: Callable[..., Any]) -> list[_Save]:
    saved: dict[int, _Save] = {}
    values: list[Any] = [function]
    while values:
        value = values.pop()
        if id(value) not in saved:
            parts = _parts(value)
            saved[id(value)] = value, parts
            values += [part for part in parts if type(part) not in _CONSTANTS]
    return list(saved.values())


def _parts(value: Any) -> list[Any]:
    """Return the objects that a value refers to."""
    match value:
        case dict():
            return [*value, *value.values()]
        case list() | tuple() | set() | frozenset() | deque() | bytearray():
            return list(value)
        case CellType():
            return [_get(value, "cell_contents")]
        case FunctionType():
            return [*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__]
        case MethodType():
            return [value.__self__, value.__func__]
        case partial():
            return [value.func, value.args, value.keywords]
    return [_get(value, name) for name in _attributes(value.__class__)]


def _restore(value: Any, parts: list[Any]) -> None:
    match value:
        case dict():
            value.clear()
            for key, item in zip(parts, parts[len(parts) // 2 :], strict=False):
                value[key] = item
        case list() | deque() | bytearray():
            value.clear()
            value.extend(parts)
        case set():
            value.intersection_update(parts)
            value.update(parts)
        case CellType():
            _set(value, "cell_contents", parts[0])
        case _:
            for name, part in zip(_attributes(value.__class__), parts, strict=True):
                _set(value, name, part)


def _get(value: Any, name: str) -> Any:
    try:
        return object.__getattribute__(value, name)
    except AttributeError, ValueError:  # an empty slot or cell
        return _UNSET


def _set(value: Any, name: str, part: Any) -> None:
    if part is not _UNSET:
        object.__setattr__(value, name, part)
        return
    with suppress(AttributeError):
        object.__delattr__(value, name)


@lru_cache(1000)
def _attributes(kind: type) -> tuple[str, ...]:
    """Return the attributes that hold the state of an object; none for classes of Python and tocsin."""
    package = kind.__module__.partition(".")[0]
    is_foreign = package in sys.stdlib_module_names or package == "tocsin" or issubclass(kind, type)
    if is_foreign and kind is not SimpleNamespace:
        return ()
    members = (item for base in kind.__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    slots = (name for name, member in members if isinstance(member, MemberDescriptorType))
    return tuple(dict.fromkeys(("__dict__", *slots)))
