"""Objects that take the place of iterators, ambiguous dicts and masked secrets in a received value."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from io import IOBase
from typing import Any

from pydantic import BaseModel, Secret, SecretBytes, SecretStr

from tocsin.workflows.errors import PermanentError
from tocsin.workflows.values.contents import ATOMS, MAX_CACHED

SECRETS = (SecretStr, SecretBytes, Secret)
_MASK = "**********"


class Items(list[Any]):
    """Value of an `Iterable`: a list, from which `next` removes the first item."""

    def __next__(self) -> Any:
        if not self:
            raise StopIteration
        return self.pop(0)


class ChosenDict(dict[str, Any]):
    """Validated value of a TypedDict in a union, which must not become a model with the same fields."""


def is_used_up_by_reading(cls: type) -> bool:
    """Return whether a class is an iterator, whose items JSON would take."""
    return issubclass(cls, Iterator) and not issubclass(cls, Items | IOBase)


def without_iterators(value: Any) -> Any:
    """Return a value in which each iterator is replaced by its items. Changes the containers and records in place."""
    return _replaced(value, lambda part: Items(part) if is_used_up_by_reading(type(part)) else part, {})


class _MaskedSecret:
    """Base of a secret whose value was not stored. It can be carried and printed, but not read."""

    def get_secret_value(self) -> Any:
        # pydantic reads the value to compare, print and serialize the secret.
        if sys._getframe(1).f_globals.get("__name__") == SecretStr.__module__:
            return _MASK
        raise PermanentError(
            "this secret was part of a result, which stores only asterisks for it: read the secret in the activity "
            "that needs it, or return get_secret_value() and set TOCSIN_WORKFLOW_CODEC"
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return _masked, (type(self).__bases__[1],)


@lru_cache(MAX_CACHED)
def _masked(cls: type) -> Any:
    return type(cls.__name__, (_MaskedSecret, cls), {})(_MASK)


def with_unreadable_secrets(value: Any) -> Any:
    """Return a received value whose secrets raise an error if only their mask has arrived."""

    def replacement(part: Any) -> Any:
        if isinstance(part, _MaskedSecret) or not isinstance(part, SECRETS):
            return part
        cls: Any = type(part)
        return _masked(cls) if part.get_secret_value() in (_MASK, _MASK.encode()) else part

    return _replaced(value, replacement, {})


def _replaced(value: Any, replacement: Callable[[Any], Any], entered: dict[int, Any]) -> Any:
    """`entered` keeps its objects alive, so that no new object gets the same `id`."""
    if type(value) in ATOMS:
        return value
    if id(value) in entered:
        return entered[id(value)][1]
    result = replacement(value)
    entered[id(value)] = value, result

    def replace_in(container: Any, keys: Any) -> None:
        for key in keys:
            if (part := _replaced(container[key], replacement, entered)) is not container[key]:
                container[key] = part

    if isinstance(result, dict):
        replace_in(result, list(result))
    elif isinstance(result, list):
        replace_in(result, range(len(result)))
    elif type(result) is tuple:
        result = tuple(_replaced(part, replacement, entered) for part in result)
        entered[id(value)] = value, result
    elif isinstance(result, BaseModel):
        for fields in (vars(result), result.__pydantic_extra__ or {}):
            replace_in(fields, list(fields))
    elif dataclasses.is_dataclass(result) and not isinstance(result, type):
        for field in dataclasses.fields(result):
            earlier = getattr(result, field.name, None)
            if (part := _replaced(earlier, replacement, entered)) is not earlier:
                object.__setattr__(result, field.name, part)
    return result
