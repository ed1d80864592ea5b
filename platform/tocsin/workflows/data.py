"""Arguments and results of workflows: JSON between processes, the types of the function's annotations inside.

A value is encoded once, when it is received. Code always gets a new copy, so changes to the copy do not affect
the history, and the first execution gets the same values as each replay.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, get_type_hints

from pydantic import ConfigDict, PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python

from tocsin.workflows.errors import NotJsonError

Values = dict[str, Any]  # {"args": […], "kwargs": {…}}
TYPED = "tocsin/typed"  # the only key of an object that holds a text typed on a command line
_CONTAINERS = (list, dict, set, frozenset, tuple)


def pack(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Values:
    """Return the arguments of a call as JSON. Raises TypeError if the function does not accept them."""
    bound = _signature(function)[0].bind(*args, **kwargs)
    return {"args": to_json(bound.args), "kwargs": to_json(bound.kwargs) if kwargs else {}}


def unpack(function: Callable[..., Any], values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments with the types of the function's annotations. Raises TypeError, ValueError."""
    signature, types = _signature(function)
    bound = signature.bind(*fresh(values.get("args", ())), **fresh(values.get("kwargs", {})))
    for name, value in bound.arguments.items():
        try:
            bound.arguments[name] = _typed(types.get(name, Any), signature.parameters[name].kind, value)
        except ValidationError as error:
            first = error.errors()[0]
            place = ".".join(str(part) for part in (name, *first["loc"]))
            raise ValueError(f"argument {place}: {first['msg']}, not {first['input']!r:.80}") from None
    return list(bound.args), dict(bound.kwargs)


def _typed(annotation: Any, kind: Any, value: Any) -> Any:
    match kind:
        case inspect.Parameter.VAR_POSITIONAL:
            return tuple(_read(annotation, each) for each in value)
        case inspect.Parameter.VAR_KEYWORD:
            return {name: _read(annotation, each) for name, each in value.items()}
        case _:
            return _read(annotation, value)


def _read(annotation: Any, value: Any) -> Any:
    adapter = _adapter(annotation)
    if isinstance(value, dict) and value.keys() == {TYPED}:
        text = str(value[TYPED])
        value = json.loads(text)
        if value is None and _accepts(adapter, None):
            return None
        if annotation is not Any and _accepts(adapter, text):
            return text
    return _ordered(annotation, adapter.validate_python(value))


def _accepts(adapter: TypeAdapter[Any], value: Any) -> bool:
    try:
        return bool(adapter.validate_python(value, strict=True) == value)
    except ValidationError:
        return False


def computes_defaults(function: Callable[..., Any]) -> bool:
    """Return whether the type of an argument computes a default, such as `uuid4`, that differs each time."""
    code = getattr(function, "__code__", function)
    if code not in _computed_defaults:
        schemas = [_adapter(annotation).core_schema for annotation in _signature(function)[1].values()]
        _computed_defaults[code] = any(map(_has_factory, schemas))
    return _computed_defaults[code]


_computed_defaults: dict[object, bool] = {}


def _has_factory(schema: Any) -> bool:
    """Return whether a pydantic schema computes defaults other than empty containers."""
    if isinstance(schema, dict):
        factory = schema.get("default_factory")
        return (factory is not None and factory not in _CONTAINERS) or any(map(_has_factory, schema.values()))
    return isinstance(schema, list | tuple) and any(map(_has_factory, schema))


def result_of(function: Callable[..., Any], value: Any) -> Any:
    """Return a result with the type of the function's annotation. Raises ValueError."""
    annotation = _signature(function)[1].get("return", Any)
    return _ordered(annotation, _adapter(annotation).validate_python(value))


def to_json(value: Any) -> Any:
    """Return a value as plain JSON that shares no objects with it.

    Sets are sorted, because their order depends on the process. Raises NotJsonError for a value without a JSON form,
    such as NaN, an incomplete character or an open file.
    """
    if _is_simple(value):
        return value
    if type(value) in (list, tuple) and all(map(_is_simple, value)):
        return list(value)
    try:
        text = json.dumps(to_jsonable_python(_sorted(value)), ensure_ascii=False, allow_nan=False)
        text.encode()
    except ValueError as error:
        raise NotJsonError(f"{value!r:.80} is not valid JSON: {error}") from None
    return json.loads(text)


def _is_simple(value: Any) -> bool:
    """Return whether a value is its own JSON form, which needs neither a check nor a copy."""
    return value is None or type(value) in (bool, int) or (type(value) is str and value.isascii())


def fresh(value: Any) -> Any:
    """Return a copy of plain JSON."""
    if isinstance(value, dict):
        return {key: fresh(each) for key, each in value.items()}
    return [fresh(each) for each in value] if isinstance(value, list | tuple) else value


def _sorted(value: Any) -> Any:
    """Return the value with its sets converted to sorted lists."""
    if isinstance(value, set | frozenset):
        return sorted(map(_sorted, value), key=_sort_key)
    if type(value) is dict:
        return {key: _sorted(each) for key, each in value.items()}
    return [_sorted(each) for each in value] if type(value) in (list, tuple) else value


class _Ordered:
    """Set with an order that does not depend on the process, as text hashes do."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_sort_key))  # type: ignore[misc]

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _Set(_Ordered, set[Any]):
    def pop(self) -> Any:
        first = next(iter(self))
        self.remove(first)
        return first


class _FrozenSet(_Ordered, frozenset[Any]): ...


def _ordered(annotation: Any, value: Any) -> Any:
    """Return a value of this type whose sets have the same order in each process."""
    if annotation is Any:
        return value
    if type(value) is set:
        return _Set(value)
    if type(value) is frozenset:
        return _FrozenSet(value)
    if type(value) is dict:
        return {key: _ordered(None, each) for key, each in value.items()}
    return type(value)(_ordered(None, each) for each in value) if type(value) in (list, tuple) else value


def _sort_key(value: Any) -> str:
    return json.dumps(to_jsonable_python(value), sort_keys=True)


_signatures: dict[object, tuple[inspect.Signature, dict[str, Any]]] = {}


def _signature(function: Callable[..., Any]) -> tuple[inspect.Signature, dict[str, Any]]:
    """Return signature and types of a function.

    They are cached by the code object, which functions defined inside a workflow share between executions.
    """
    code = getattr(function, "__code__", function)
    if code not in _signatures:
        try:
            types = get_type_hints(function, include_extras=True)
        except NameError:  # the annotation is only defined inside a function
            types = {}
        _signatures[code] = inspect.signature(function), types
    return _signatures[code]


def _adapter(annotation: Any) -> TypeAdapter[Any]:
    try:
        return _cached_adapter(annotation)
    except TypeError:  # the annotation cannot be hashed
        return _new_adapter(annotation)


@cache
def _cached_adapter(annotation: Any) -> TypeAdapter[Any]:
    return _new_adapter(annotation)


def _new_adapter(annotation: Any) -> TypeAdapter[Any]:
    """Return an adapter that accepts a number as a text, since the command line sends `7` as a number."""
    try:
        return TypeAdapter(annotation, config=ConfigDict(coerce_numbers_to_str=True))
    except PydanticUserError:  # models have their own configuration
        return TypeAdapter(annotation)


def details_of(error: BaseException) -> Any:
    """Return the attribute `details` of an exception as JSON; None if it is missing or not valid JSON."""
    try:
        return to_json(getattr(error, "details", None))
    except Exception:  # a library may store any object in this attribute
        return None
