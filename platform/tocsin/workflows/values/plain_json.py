"""Conversion of values to plain JSON, without regard to annotations."""

from __future__ import annotations

import dataclasses
import json
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic_core import to_jsonable_python

from tocsin.config.variables import read_variable
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values.contents import ATOMS, JSON_CLASSES, Contents
from tocsin.workflows.values.json_text import encode_json, exact_text
from tocsin.workflows.values.replacements import Items

# Receives the values that the code of a workflow encodes; see `added_fields`.
observer: ContextVar[Callable[[Contents], None] | None] = ContextVar("tocsin_encoded", default=None)


def to_json(value: Any, contents: Contents | None = None) -> Any:
    """Return what `to_lossy_json` does, but also raise NotJsonError if a part would be lost."""
    if is_simple(value):
        return value
    contents = contents or Contents(value)
    plain = to_lossy_json(value, contents)
    if contents.may_lose_parts and (reason := loss(value, plain)):
        raise NotJsonError(f"{quoted(value)} is not valid JSON: {reason}")
    return plain


def to_lossy_json(value: Any, contents: Contents, exclude: Any = None) -> Any:
    """Return the JSON of `plain_form`."""
    return value if is_simple(value) else plain_form(value, contents, exclude)[0]


def plain_form(value: Any, contents: Contents, exclude: Any = None) -> tuple[Any, bytes]:
    """Return a value as plain JSON that shares no objects with it, and its text. `exclude` is that of pydantic.

    Sets are sorted, because their order depends on the process. Raises NotJsonError for a value without a JSON form,
    such as NaN, an incomplete character or an open file.
    """
    if observe := observer.get():
        observe(contents)
    # The serializer of a model takes `Items` for an iterator, and empties it.
    saved = [(items, list(items)) for items in contents.by_class.get(Items, ())]
    try:
        plain = to_jsonable_python(_sorted(value) if contents.has(set, frozenset) else value, exclude=exclude)
        if text := exact_text(plain, contents if contents.by_class.keys() <= JSON_CLASSES else None):
            return plain, text
        plain = json.loads(json.dumps(plain, ensure_ascii=False, allow_nan=False).encode())
    except ValueError as error:
        raise NotJsonError(f"{quoted(value)} is not valid JSON: {error}") from None
    finally:
        for items, content in saved:
            items[:] = content
    return plain, encode_json(plain)


def is_simple(value: Any) -> bool:
    """Return whether a value is its own JSON form, which needs neither a check nor a copy."""
    return value is None or type(value) in (bool, int) or (type(value) is str and value.isascii())


def fresh(value: Any) -> Any:
    """Return a copy of plain JSON."""
    if type(value) in ATOMS:
        return value
    with suppress(ValueError):  # deeper than pydantic allows, or a key has half of a character
        return to_jsonable_python(value)
    if isinstance(value, dict):
        return {key: fresh(part) for key, part in value.items()}
    return [fresh(part) for part in value] if isinstance(value, list | tuple) else value


def quoted(value: Any) -> str:
    """Return a value for an error. Errors are stored in clear text, so with a codec only its type is shown."""
    return f"<{type(value).__name__}>" if read_variable("TOCSIN_WORKFLOW_CODEC") else f"{value!r:.80}"


def sort_key(value: Any) -> str:
    """Return the key that gives the members of a set the same order in each process."""
    try:
        return json.dumps(to_jsonable_python(value), sort_keys=True)
    except ValueError:  # bytes that are not UTF-8, or a class that needs its annotation
        return json.dumps(to_jsonable_python(value, bytes_mode="hex", fallback=str), sort_keys=True)


def key_text(key: Any) -> str:
    """Return the key of a dict as it appears in JSON."""
    try:
        return str(next(iter(to_jsonable_python({key: None}))))
    except TypeError, ValueError:
        return repr(key)


def _sorted(value: Any) -> Any:
    """Return the value with its sets converted to sorted lists."""
    if isinstance(value, set | frozenset):
        return sorted(map(_sorted, value), key=sort_key)
    if type(value) is dict:
        return {key: _sorted(part) for key, part in value.items()}
    return [_sorted(part) for part in value] if type(value) in (list, tuple) else value


def loss(sent: Any, received: Any) -> str | None:
    """Return why a part of a value is missing after a conversion that raised no error; None if none is."""
    if not chapter_rules.get().refuses_lost_parts:
        return None
    if not any(_is_not_finite(part) or _has_colliding_keys(part) for part in objects_in(sent)):
        return None
    # A model may exclude these parts, or have a serializer for them.
    with suppress(TypeError, ValueError):  # a set of models has no such form
        sent = TypeAdapter(Any).dump_python(sent, warnings=False)
    parts = list(objects_in(sent))
    if any(map(_has_colliding_keys, parts)):
        return "two keys of a dict have the same text, such as 1 and '1'; use keys of one type"
    if sum(part is None for part in objects_in(received)) > sum(part is None for part in parts):
        return next((f"{part} would arrive as None" for part in parts if _is_not_finite(part)), None)
    return None


def _is_not_finite(value: Any) -> bool:
    return isinstance(value, float) and not math.isfinite(value)


def _has_colliding_keys(value: Any) -> bool:
    is_mixed = isinstance(value, dict) and len(set(map(type, value))) > 1
    return is_mixed and len(set(map(key_text, value))) < len(value)


def objects_in(value: Any, *, repeats: bool = False) -> Iterator[Any]:
    """Yield a value and all values in it.

    Without `repeats`, each record is entered once, because a field that JSON omits may refer to its parent.
    """
    stack = [value]
    entered = set()
    while stack:
        yield (value := stack.pop())
        if isinstance(value, dict):
            stack += reversed(value.values())
        elif isinstance(value, list | tuple):
            stack += reversed(value)
        elif type(value) not in ATOMS and (repeats or id(value) not in entered):
            entered.add(id(value))
            if chapter_rules.get().refuses_lost_parts:
                stack += _other_parts(value)
            stack += reversed(field_values(value) or ())


def _other_parts(value: Any) -> Iterable[Any]:
    """Return the extra fields of a model, or the items of a container that JSON does not have."""
    if isinstance(value, BaseModel):
        return (value.__pydantic_extra__ or {}).values()
    if isinstance(value, Mapping):
        return value.values()
    return value if isinstance(value, set | frozenset | deque) else ()


def field_values(value: Any) -> list[Any] | None:
    """Return the values of the fields of a dataclass or a model; None for other objects."""
    if isinstance(value, BaseModel):
        return list(vars(value).values())
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return None
