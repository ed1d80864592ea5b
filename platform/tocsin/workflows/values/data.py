"""Arguments and results of workflows: JSON between processes, the types of the function's annotations inside.

The sender reads each value back as its receiver will, and compares. It stores plain JSON if that arrives equal and
with its type, otherwise the tagged form of `round_trip`, and refuses a value for which neither does. Chapters without
`Rules.checks_round_trip` write plain JSON with the checks of their time, because a replay compares it.

The table of types in docs/reference/workflow-values.md is final, so the forms no longer change. A value that does not
arrive whole is refused instead. A further check applies with `Rules.records_refusals`, unless `is_accepted`.

A value is encoded once, when it is received. Code always gets a new copy, so changes to the copy do not affect
the history, and the first execution gets the same values as each replay.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any

from pydantic import PydanticUserError, TypeAdapter, ValidationError

from tocsin.model.parameters import TYPED as TYPED
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import CURRENT_RULES, chapter_rules
from tocsin.workflows.values import round_trip
from tocsin.workflows.values.declared import MAX_CACHED, Declared, declared_by
from tocsin.workflows.values.plain_json import field_values, is_simple, objects_in, sort_key, to_lossy_json
from tocsin.workflows.values.plain_json import fresh as fresh
from tocsin.workflows.values.plain_json import quoted as quoted
from tocsin.workflows.values.plain_json import to_json as to_json
from tocsin.workflows.values.signatures import UNRESOLVED_FIX, Signature, signature_of

Values = dict[str, Any]  # {"args": […], "kwargs": {…}}
# True while a replay encodes a value that its history has accepted. A check that only refuses is then skipped.
is_accepted: ContextVar[bool] = ContextVar("tocsin_value_is_accepted", default=False)
_CONTAINERS = (list, dict, set, frozenset, tuple)
# Errors that may depend on the time or the machine. Only the receiver reports them, since a replay must not differ.
_UNSTABLE_ERRORS = ("value_error", "assertion_error", "path_", "date_past", "date_future", "datetime_past",
                    "datetime_future")  # fmt: skip


def pack(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Values:
    """Return the arguments of a call as JSON. Raises TypeError if the function does not accept them, NotJsonError."""
    signature = signature_of(function)
    if not kwargs and len(args) == signature.plain_count and all(map(is_simple, args)):
        return {"args": list(args), "kwargs": {}}
    bound = signature.parameters.bind(*args, **kwargs)
    if not chapter_rules.get().checks_round_trip:
        return _pack_unchecked(signature, bound)
    for name, value in bound.arguments.items():
        bound.arguments[name] = _each(signature, name, partial(_argument, signature, name), value)
    return {"args": list(bound.args), "kwargs": bound.kwargs}


def pack_untyped(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Values:
    """Return the arguments of a call by name as plain JSON. Raises NotJsonError."""
    values = {"args": to_json(list(args)), "kwargs": to_json(dict(kwargs))}
    if chapter_rules.get().refuses_lost_parts:
        for name, value in (*enumerate(args, 1), *kwargs.items()):
            _refuse_secrets(value, f"argument {name}")
    return values


def pack_result(function: Callable[..., Any], result: Any, *, is_public: bool = True) -> Any:
    """Return the result of a function as JSON. Raises NotJsonError.

    `is_public` is false for activities, whose results only workflow code reads; see `round_trip`.
    """
    if is_simple(result):
        return result
    signature = signature_of(function)
    if not chapter_rules.get().checks_round_trip:
        if _has_union(signature.types.get("return", Any)):
            _refuse_changed_class(result, partial(result_of, function), "the result")
        return to_json(result)
    return _write(signature, "return", result, is_public)


def _each(signature: Signature, name: str, change: Callable[[Any], Any], value: Any) -> Any:
    """Return the changed value of a parameter; for `*args` and `**kwargs`, all changed values."""
    match signature.parameters.parameters[name].kind:
        case inspect.Parameter.VAR_POSITIONAL:
            return tuple(map(change, value))
        case inspect.Parameter.VAR_KEYWORD:
            return {keyword: change(part) for keyword, part in value.items()}
        case _:
            return change(value)


def _argument(signature: Signature, name: str, value: Any) -> Any:
    if is_simple(value):
        return value
    stored = _write(signature, name, value, is_public=False)
    _refuse_secrets(value, f"argument {name}")
    return stored


def _write(signature: Signature, name: str, value: Any, is_public: bool) -> Any:
    """Return the form in which a value arrives unchanged. Raises NotJsonError if there is none."""
    place = "the result" if name == "return" else f"argument {name}"
    annotation = signature.types.get(name, Any)
    if annotation is Any:
        try:
            plain = to_json(value)
        except NotJsonError as error:
            raise _with_place(error, place) from None
        is_checked = name in signature.unresolved and not is_public and not is_accepted.get()
        if is_checked and not all(map(_is_json, objects_in(value))):
            raise NotJsonError(
                f"{place} would arrive as plain JSON, because its annotation cannot be resolved "
                f"({signature.unresolved[name]}): {UNRESOLVED_FIX}"
            )
        return plain
    try:
        return _checked_form(value, declared_by(annotation), place, is_public)
    except ValidationError as error:
        if name != "return" and not error.errors()[0]["type"].startswith(_UNSTABLE_ERRORS):
            raise NotJsonError(str(_invalid(error, place))) from None
    except NotJsonError:
        raise
    except Exception:  # raised by a validator, or pydantic cannot read the class
        pass
    try:
        return to_json(value)  # the receiver reports the error
    except NotJsonError as error:
        raise _with_place(error, place) if chapter_rules.get().records_refusals else error from None


def _checked_form(value: Any, declared: Declared, place: str, is_public: bool) -> Any:
    """Return the plain or else the tagged form. Raises NotJsonError, and the errors of reading the tagged form."""

    def change_by(form: Any) -> str | None:
        read = _validated_result if is_public else _validated
        return round_trip.difference(value, read(declared, fresh(form)), declared, is_public)

    try:
        plain = to_lossy_json(value, None if is_public else round_trip.unset_fields(value, declared))
        change = change_by(plain)
    except ValueError as error:
        if round_trip.shape_for(value, declared) is None:  # has no other form, and an iterator is used up
            if isinstance(error, NotJsonError):
                raise _with_place(error, place) from None
            raise
        change = ""
    if change is None and (is_public or not _has_zero_byte(value, plain)):
        return plain
    try:
        tagged = round_trip.tagged(value, declared, is_public)
        change = change_by(tagged)
    except Exception as error:
        if not change:
            if isinstance(error, NotJsonError):
                raise _with_place(error, place + round_trip.path_without_json(value, declared)) from None
            raise
    if change is None:
        return tagged
    raise NotJsonError(f"{place}{change}: change its type, or the validator or serializer that alters it")


def _with_place(error: NotJsonError, place: str) -> NotJsonError:
    rules = chapter_rules.get()
    remedy = "; convert it, or give it a pydantic serializer" if rules.records_refusals else ""
    return NotJsonError(f"{place}: {error}{remedy}") if rules.names_refused_value else error


def _has_zero_byte(value: Any, plain: Any) -> bool:
    """Return whether `bytes` have become a text with U+0000, which the API refuses."""
    return (
        chapter_rules.get().tags_zero_bytes
        and "\\u0000" in json.dumps(plain)
        and any(isinstance(part, bytes) and 0 in part for part in objects_in(value))
    )


def _is_json(value: Any) -> bool:
    """Return whether a value, apart from its parts, has a counterpart in JSON."""
    if isinstance(value, dict):
        return all(isinstance(key, str) for key in value)
    return value is None or isinstance(value, str | int | float | list | tuple)


def _refuse_secrets(value: Any, place: str) -> None:
    """Raise NotJsonError for a `SecretStr` or a similar value, whose JSON is a row of asterisks."""
    for part in () if is_accepted.get() else objects_in(value):
        if isinstance(part, round_trip.SECRETS):
            raise NotJsonError(
                f"{place} contains a {type(part).__name__}, which would arrive as asterisks: read the secret in the "
                "activity, or pass get_secret_value() and set TOCSIN_WORKFLOW_CODEC"
            )


# Chapters without `checks_round_trip`. Their code may have caught these errors, so the texts must stay the same.


def _pack_unchecked(signature: Signature, bound: inspect.BoundArguments) -> Values:
    values = {"args": to_json(bound.args), "kwargs": to_json(bound.kwargs)}
    for name, value in bound.arguments.items():
        if not is_simple(value):
            _refuse_secrets(value, f"argument {name}")
            if _has_union(annotation := signature.types.get(name, Any)):
                read = partial(_each, signature, name, partial(_read, annotation))
                _refuse_changed_class(value, read, f"argument {name}")
    return values


def _refuse_changed_class(value: Any, read: Callable[[Any], Any], place: str) -> None:
    """Raise NotJsonError if an object would be read as another member of its union, which has the same fields."""
    try:
        restored = read(to_json(value))
    except ValueError:  # reported where the value is read
        return
    for sent, received in zip(
        objects_in(value, repeats=True), objects_in(restored, repeats=True), strict=False
    ):
        if field_values(sent) is None or field_values(received) is None:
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


def _has_union(annotation: Any) -> bool:
    try:
        return any(part.get("type") == "union" for part in _schema_parts(declared_by(annotation)))
    except PydanticUserError:  # a class that pydantic cannot read is reported where the value is read
        return False


# Reading.


def unpack(function: Callable[..., Any], values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments with the types of the function's annotations. Raises TypeError, ValueError."""
    signature = signature_of(function)
    args, kwargs, types = fresh(values.get("args", ())), values.get("kwargs"), signature.types

    def typed(name: str, value: Any) -> Any:
        try:
            return _each(signature, name, partial(_read, types.get(name, Any)), value)
        except ValidationError as error:
            raise _invalid(error, f"argument {name}") from None

    if not kwargs and len(args) == signature.plain_count:
        return list(map(typed, signature.parameters.parameters, args)), {}
    bound = signature.parameters.bind(*args, **fresh(kwargs or {}))
    bound.arguments.update({name: typed(name, value) for name, value in bound.arguments.items()})
    return list(bound.args), dict(bound.kwargs)


def result_of(function: Callable[..., Any], value: Any) -> Any:
    """Return a result with the type of the function's annotation. Raises ValueError."""
    signature = signature_of(function)
    # An activity does not know the rules of its workflow, and may tag its result.
    types = signature.resolved if signature.unresolved and round_trip.has_tags(value) else signature.types
    annotation = types.get("return", Any)
    if _is_of_plain_type(annotation, value):
        return value
    try:
        return _received(annotation, value, _validated_result)
    except ValidationError as error:
        raise _invalid(error, "result") from None


def _is_of_plain_type(annotation: Any, value: Any) -> bool:
    """Return whether a simple value has exactly the annotated type, so that it needs no validation."""
    return type(value) is annotation and is_simple(value)


def _invalid(error: ValidationError, name: str) -> ValueError:
    first = error.errors()[0]
    place = ".".join(str(part) for part in (name, *first["loc"]))
    return ValueError(f"{place}: {first['msg']}, not {quoted(first['input'])}")


def _read(annotation: Any, value: Any) -> Any:
    if _is_of_plain_type(annotation, value):
        return value
    if isinstance(value, dict) and value.keys() == {TYPED}:
        declared, text = declared_by(annotation), str(value[TYPED])
        has_decimals = any(part.get("type") == "decimal" for part in _schema_parts(declared))
        value = json.loads(text, parse_float=Decimal if has_decimals else float)
        if value is None and _accepts(declared.adapter, None):
            return None
        if annotation is not Any and not isinstance(value, list | dict) and _accepts(declared.adapter, text):
            return text
    return _received(annotation, value, _validated)


def _received(annotation: Any, value: Any, validate: Callable[[Declared, Any], Any]) -> Any:
    """Return a stored value with its types. Tags are read by the current rules, which its sender may have used."""
    if chapter_rules.get() is CURRENT_RULES or not round_trip.has_tags(value):
        return _ordered(annotation, validate(declared_by(annotation), value))
    token = chapter_rules.set(CURRENT_RULES)
    try:
        return _received(annotation, value, validate)
    finally:
        chapter_rules.reset(token)


def _validated(declared: Declared, value: Any) -> Any:
    """Return the plain or the tagged form with its types. Raises ValueError."""
    if declared.alternatives and round_trip.has_tags(value):
        return declared.adapter.validate_python(round_trip.restored(value, declared), strict=False)
    try:
        return declared.adapter.validate_python(value)
    except ValidationError as error:
        if not chapter_rules.get().checks_round_trip:
            raise
        try:  # strict types accept their JSON form only in this mode
            return declared.adapter.validate_json(json.dumps(value, default=str))
        except ValidationError as json_error:
            raise min(error, json_error, key=ValidationError.error_count) from None


def _validated_result(declared: Declared, value: Any) -> Any:
    """Return what `_validated` does, also for a public result, which has no tag for a `Literal` or an enum."""
    try:
        return _validated(declared, value)
    except ValidationError:
        if round_trip.has_tags(value) or (restored := round_trip.restored(value, declared)) == value:
            raise
    return _validated(declared, restored)


def _accepts(adapter: TypeAdapter[Any], value: Any) -> bool:
    try:
        return bool(adapter.validate_python(value, strict=True) == value)
    except ValidationError:
        return False


def computes_defaults(function: Callable[..., Any]) -> bool:
    """Return whether the type of an argument computes a default, such as `uuid4`, that differs each time."""
    signature = signature_of(function)
    if not signature.types:
        return False
    if signature.computes_defaults is None:
        signature.computes_defaults = any(
            part.get("default_factory") not in (None, *_CONTAINERS)
            for annotation in signature.types.values()
            for part in _schema_parts(declared_by(annotation))
        )
    return signature.computes_defaults


@lru_cache(MAX_CACHED)
def _schema_parts(declared: Declared) -> list[dict[str, Any]]:
    """Return the pydantic schema of a type, and all schemas in it."""
    return [part for part in objects_in(declared.adapter.core_schema) if isinstance(part, dict)]


class _Ordered:
    """Set with an order that does not depend on the process, as text hashes do."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=sort_key))  # type: ignore[misc]

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _Set(_Ordered, set[Any]):
    def pop(self) -> Any:
        first = next(iter(self))
        self.remove(first)
        return first


class _FrozenSet(_Ordered, frozenset[Any]):
    def __repr__(self) -> str:
        if not chapter_rules.get().prints_frozensets:
            return super().__repr__()
        return f"frozenset({super().__repr__() if self else ''})"


def _ordered(annotation: Any, value: Any) -> Any:
    """Return a value of this type whose sets have the same order in each process."""
    if annotation is Any:
        return value
    if type(value) is set:
        return _Set(value)
    if type(value) is frozenset:
        return _FrozenSet(value)
    if type(value) is dict:
        return {key: _ordered(None, part) for key, part in value.items()}
    return type(value)(_ordered(None, part) for part in value) if type(value) in (list, tuple) else value


def details_of(error: BaseException) -> Any:
    """Return the attribute `details` of an exception as JSON; None if it is missing or not valid JSON."""
    try:
        return to_json(getattr(error, "details", None))
    except Exception:  # a library may store any object in this attribute
        return None


def display_json(value: Any, indent: int | None = None) -> str:
    """Return a stored value as JSON for people; an argument from a command line appears as it was typed."""
    if isinstance(value, dict) and value.keys() == {TYPED}:
        return str(value[TYPED])
    return json.dumps(value, ensure_ascii=False, indent=indent)
