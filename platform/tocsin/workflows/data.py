"""Arguments and results of workflows: JSON between processes, the types of the function's annotations inside.

A value is encoded once, when it is received. Code always gets a new copy, so changes to the copy do not affect
the history, and the first execution gets the same values as each replay.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cache, partial
from typing import Any, get_type_hints

from pydantic import (
    BaseModel,
    ConfigDict,
    PydanticUserError,
    Secret,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    ValidationError,
)
from pydantic_core import to_jsonable_python

from tocsin.config.variables import read_variable
from tocsin.workflows.errors import NotJsonError

Values = dict[str, Any]  # {"args": […], "kwargs": {…}}
TYPED = "tocsin/typed"  # the only key of an object that holds a text typed on a command line
_CONTAINERS = (list, dict, set, frozenset, tuple)


def pack(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Values:
    """Return the arguments of a call as JSON. Raises TypeError if the function does not accept them, NotJsonError."""
    if not kwargs and len(args) == _plain_parameters(function) and all(map(_is_simple, args)):
        return {"args": list(args), "kwargs": {}}
    signature, types = _signature(function)
    bound = signature.bind(*args, **kwargs)
    values = {"args": to_json(bound.args), "kwargs": to_json(bound.kwargs) if kwargs else {}}
    for name, value in bound.arguments.items():
        if not _is_simple(value):
            _refuse_secrets(value, f"argument {name}")
            if _has_union(annotation := types.get(name, Any)):
                read = partial(_typed, annotation, signature.parameters[name].kind)
                _refuse_changed_class(value, read, f"argument {name}")
    return values


def pack_result(function: Callable[..., Any], result: Any) -> Any:
    """Return the result of a function as JSON. Raises NotJsonError."""
    if not _is_simple(result) and _has_union(_signature(function)[1].get("return", Any)):
        _refuse_changed_class(result, partial(result_of, function), "the result")
    return to_json(result)


def _refuse_secrets(value: Any, place: str) -> None:
    """Raise NotJsonError for a `SecretStr` or a similar value, whose JSON is a row of asterisks."""
    for each in _objects(value):
        if isinstance(each, SecretStr | SecretBytes | Secret):
            raise NotJsonError(
                f"{place} contains a {type(each).__name__}, which would arrive as asterisks: read the secret in the "
                "activity, or pass get_secret_value() and set TOCSIN_WORKFLOW_CODEC"
            )


def _refuse_changed_class(value: Any, read: Callable[[Any], Any], place: str) -> None:
    """Raise NotJsonError if an object would be read as another member of its union, which has the same fields."""
    try:
        restored = read(to_json(value))
    except ValueError:  # reported where the value is read
        return
    for sent, received in zip(_objects(value), _objects(restored), strict=False):
        if _fields(sent) is None or _fields(received) is None:
            if isinstance(sent, dict) != isinstance(received, dict):
                return  # converted on purpose; the rest cannot be compared
        elif not isinstance(sent, type(received)):
            first, second = type(sent).__name__, type(received).__name__
            raise NotJsonError(
                f"{place} contains a {first}, which would arrive as a {second} because its fields fit both: "
                f'give each class a field such as kind: Literal["{first.lower()}"]'
            )
        elif type(sent) is not type(received):
            return  # a subclass may have more fields


def _objects(value: Any) -> Iterator[Any]:
    """Yield a value and all values in it, except for the members of sets."""
    yield value
    parts = (
        value.values()
        if isinstance(value, dict)
        else value
        if isinstance(value, list | tuple)
        else _fields(value)
    )
    for part in parts or ():
        yield from _objects(part)


def _fields(value: Any) -> list[Any] | None:
    """Return the values of the fields of a dataclass or a model; None for other objects."""
    if isinstance(value, BaseModel):
        return list(vars(value).values())
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return None


def _has_union(annotation: Any) -> bool:
    try:
        return _cached_has_union(annotation)
    except TypeError:  # the annotation cannot be hashed
        return True


@cache
def _cached_has_union(annotation: Any) -> bool:
    try:
        return any(part.get("type") == "union" for part in _schema_parts(annotation))
    except PydanticUserError:  # a class that pydantic cannot read is reported where the value is read
        return False


def _schema_parts(annotation: Any) -> Iterator[dict[str, Any]]:
    """Yield the pydantic schema of a type, and all schemas in it."""
    return (part for part in _objects(_adapter(annotation).core_schema) if isinstance(part, dict))


def quoted(value: Any) -> str:
    """Return a value for an error. Errors are stored in clear text, so with a codec only its type is shown."""
    return f"<{type(value).__name__}>" if read_variable("TOCSIN_WORKFLOW_CODEC") else f"{value!r:.80}"


def _invalid(error: ValidationError, name: str) -> ValueError:
    first = error.errors()[0]
    place = ".".join(str(part) for part in (name, *first["loc"]))
    return ValueError(f"{place}: {first['msg']}, not {quoted(first['input'])}")


def unpack(function: Callable[..., Any], values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments with the types of the function's annotations. Raises TypeError, ValueError."""
    signature, types = _signature(function)
    args, kwargs = fresh(values.get("args", ())), values.get("kwargs")

    def typed(name: str, value: Any) -> Any:
        try:
            return _typed(types.get(name, Any), signature.parameters[name].kind, value)
        except ValidationError as error:
            raise _invalid(error, f"argument {name}") from None

    if not kwargs and len(args) == _plain_parameters(function):
        return list(map(typed, signature.parameters, args)), {}
    bound = signature.bind(*args, **fresh(kwargs or {}))
    bound.arguments.update({name: typed(name, value) for name, value in bound.arguments.items()})
    return list(bound.args), dict(bound.kwargs)


def _plain_parameters(function: Callable[..., Any]) -> int | None:
    """Return the number of parameters if all are ordinary ones: so many arguments need no `Signature.bind`."""
    code = getattr(function, "__code__", function)
    if code not in _parameter_counts:
        parameters = _signature(function)[0].parameters.values()
        is_plain = all(each.kind is inspect.Parameter.POSITIONAL_OR_KEYWORD for each in parameters)
        _parameter_counts[code] = len(parameters) if is_plain else None
    return _parameter_counts[code]


_parameter_counts: dict[object, int | None] = {}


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
        has_decimals = any(part.get("type") == "decimal" for part in _schema_parts(annotation))
        value = json.loads(text, parse_float=Decimal if has_decimals else float)
        if value is None and _accepts(adapter, None):
            return None
        if annotation is not Any and not isinstance(value, list | dict) and _accepts(adapter, text):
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
        parts = (
            part for annotation in _signature(function)[1].values() for part in _schema_parts(annotation)
        )
        _computed_defaults[code] = any(
            part.get("default_factory") not in (None, *_CONTAINERS) for part in parts
        )
    return _computed_defaults[code]


_computed_defaults: dict[object, bool] = {}


def result_of(function: Callable[..., Any], value: Any) -> Any:
    """Return a result with the type of the function's annotation. Raises ValueError."""
    annotation = _signature(function)[1].get("return", Any)
    try:
        return _ordered(annotation, _adapter(annotation).validate_python(value))
    except ValidationError as error:
        raise _invalid(error, "result") from None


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
        raise NotJsonError(f"{quoted(value)} is not valid JSON: {error}") from None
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
