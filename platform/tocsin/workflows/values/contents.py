"""Inventory of a value, which shows the checks that the value needs.

The parts of one class are handled together, so the cost of a long list is mostly that of built-in functions.
"""

from __future__ import annotations

import dataclasses
import math
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import chain, repeat
from operator import attrgetter, methodcaller
from typing import Any

from pydantic import BaseModel

MAX_CACHED = 4096
ATOMS = frozenset({str, int, float, bool, type(None)})
JSON_CLASSES = ATOMS | {list, dict}
_COLLECTIONS = (list, tuple, set, frozenset, deque)
_attributes = attrgetter("__dict__")
extra_fields = attrgetter("__pydantic_extra__")


class Contents:
    """Value and all values in it, by their classes, and the keys of its dicts."""

    def __init__(self, value: Any) -> None:
        self.by_class: dict[type, list[Any]] = {}
        self.keys: set[Any] = set()
        level = [value]
        entered = set[int]()
        while level:
            groups = group_by_class(level)
            level = []
            for cls, group in groups.items():
                parts = group
                if cls not in ATOMS and _has_parts(cls):
                    parts = distinct(group, entered)
                    level += _parts_of(cls, parts)
                    if issubclass(cls, dict):
                        self.keys.update(*parts)
                self.by_class.setdefault(cls, []).extend(parts)

    def has(self, *classes: type) -> bool:
        """Return whether a part is an instance of one of these classes."""
        return any(map(issubclass, self.by_class, repeat(classes)))

    def instances(self, base: type) -> Iterable[Any]:
        """Return the parts that are instances of this class."""
        return chain.from_iterable(parts for cls, parts in self.by_class.items() if issubclass(cls, base))

    @property
    def may_lose_parts(self) -> bool:
        """Whether JSON may drop a part without an error: NaN, or one of the keys `1` and `"1"`."""
        if not all(map(math.isfinite, self.instances(float))):
            return True
        has_other_keys = not set(map(type, self.keys)) <= {str}
        return has_other_keys and any(len(set(map(type, part))) > 1 for part in self.instances(dict))


def group_by_class(values: Iterable[Any]) -> Mapping[type, list[Any]]:
    """Return the values of each class, in their order."""
    groups = defaultdict(list)
    for value in values:
        groups[type(value)].append(value)
    return groups


def distinct(values: list[Any], entered: set[int]) -> list[Any]:
    """Return the objects that are not `entered` yet, and add them: a field may refer to its parent."""
    ids = set(map(id, values))
    if len(ids) < len(values) or not ids.isdisjoint(entered):
        values = list({id(value): value for value in values if id(value) not in entered}.values())
    entered |= ids
    return values


def columns_of(cls: Any, records: Sequence[Any]) -> dict[str, list[Any]]:
    """Return the values of each declared field of these models or dataclasses; None where one is missing."""
    if issubclass(cls, BaseModel):
        rows = list(map(_attributes, records))
        return {name: list(map(dict.get, rows, repeat(name))) for name in cls.__pydantic_fields__}
    names = (field.name for field in dataclasses.fields(cls))
    return {name: list(map(getattr, records, repeat(name), repeat(None))) for name in names}


@lru_cache(MAX_CACHED)
def _has_parts(cls: type) -> bool:
    return issubclass(cls, (*_COLLECTIONS, Mapping, BaseModel)) or dataclasses.is_dataclass(cls)


def _parts_of(cls: type, values: Sequence[Any]) -> Iterable[Any]:
    parts: Iterable[Iterable[Any]]
    if cls is dict:
        parts = map(dict.values, values)
    elif issubclass(cls, _COLLECTIONS):
        parts = values
    elif issubclass(cls, BaseModel):
        parts = map(dict.values, chain(map(_attributes, values), filter(None, map(extra_fields, values))))
    elif dataclasses.is_dataclass(cls):
        parts = columns_of(cls, values).values()
    else:
        parts = map(methodcaller("values"), values)
    return chain.from_iterable(parts)
