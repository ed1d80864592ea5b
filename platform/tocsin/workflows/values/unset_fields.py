"""Fields of models that were never set. The stored form omits them, so that they arrive as unset."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from enum import Enum
from itertools import chain
from typing import Any

from pydantic import BaseModel, RootModel

from tocsin.workflows.values.contents import columns_of, distinct, group_by_class
from tocsin.workflows.values.declared import Declared, Shape, shape_for, shape_of

Exclude = dict[Any, Any]  # as pydantic takes it


def unset_fields(value: Any, declared: Declared) -> Exclude | None:
    """Return the unset fields of all declared models in a value."""
    return _unset_in([value], declared).get(id(value))


def unset_names(record: Any, shape: Shape) -> list[str]:
    """Return the fields of a model that were never set and still have their constant default."""
    return [
        name
        for name, default in shape.defaults.items()
        if name not in record.__pydantic_fields_set__ and is_equal(vars(record).get(name), default)
    ]


def is_equal(first: Any, second: Any) -> bool:
    """Return whether two values are equal, or are of a class whose values cannot be compared."""
    cls: Any = type(first)
    if cls.__eq__ is object.__eq__ and cls is type(second) and not isinstance(first, Enum):
        return True
    try:
        return bool(first == second)
    except TypeError, ValueError:  # arrays
        return cls is type(second)


def _unset_in(values: Sequence[Any], declared: Declared) -> dict[int, Exclude]:
    """Return `unset_fields` for the values at one position of an annotation, by their `id`."""
    excludes: dict[int, Exclude] = defaultdict(dict)
    for shape, group in _by_shape(values, declared):
        for owner, key, inner in _unset_in_parts(group, shape):
            if issubclass(shape.cls, RootModel):
                excludes[id(owner)] = inner
            else:
                excludes[id(owner)][key] = inner
        if shape.defaults and not issubclass(shape.cls, RootModel):
            for model in group:
                for name in unset_names(model, shape):
                    excludes[id(model)][name] = True
    return excludes


def _by_shape(values: Sequence[Any], declared: Declared) -> Iterator[tuple[Shape, list[Any]]]:
    """Yield the records, mappings and sequences among these values."""
    for cls, group in group_by_class(values if declared.has_parts else ()).items():
        if (shape := shape_of(declared, cls)) is None and issubclass(cls, BaseModel):
            yield from ((generic, [model]) for model in group if (generic := shape_for(model, declared)))
        elif shape is not None and shape.kind not in ("scalar", "set"):
            yield shape, distinct(group, set())


def _unset_in_parts(owners: list[Any], shape: Shape) -> Iterator[tuple[Any, Any, Exclude]]:
    """Yield the owner, the name or index, and the unset fields of each part that has any."""
    if not any(part.has_parts for part in (shape.unnamed, *shape.named.values())):
        return
    if shape.kind == "record":
        for name, column in columns_of(type(owners[0]), owners).items():
            if inner := _unset_in(column, shape.part(name)):
                pairs = zip(owners, map(id, column), strict=True)
                yield from ((owner, name, inner[part]) for owner, part in pairs if part in inner)
        return
    is_mapping = shape.kind == "mapping"
    columns: dict[Declared, list[Any]] = defaultdict(list)
    if shape.named:
        for key, part in chain.from_iterable(o.items() if is_mapping else enumerate(o) for o in owners):
            columns[shape.part(key)].append(part)
    else:
        columns[shape.unnamed] += chain.from_iterable((o.values() for o in owners) if is_mapping else owners)
    by_position = {declared: _unset_in(column, declared) for declared, column in columns.items()}
    for owner in owners if any(by_position.values()) else ():
        for key, part in owner.items() if is_mapping else enumerate(owner):
            if exclude := by_position[shape.part(key)].get(id(part)):
                yield owner, key, exclude
