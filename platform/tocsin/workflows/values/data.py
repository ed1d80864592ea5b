"""Arguments and results of workflows: JSON between processes, the types of the function's annotations inside.

Each value passes through `encoding`, which checks it with `decoding` and `comparison`. Chapters without
`Rules.checks_round_trip` write plain JSON with the checks of their time, because a replay compares it.

A value is encoded once, into a `Payload`. Code always gets a copy that was decoded from the JSON, so changes to the
copy do not affect the history, and the first execution gets the same values as each replay.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from pydantic import PydanticUserError, ValidationError

from tocsin.model.parameters import TYPED as TYPED
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.history.rules import CURRENT_RULES, chapter_rules
from tocsin.workflows.values import tagged_form
from tocsin.workflows.values.declared import declared_by, undefined_name_in
from tocsin.workflows.values.decoding import decode, decode_result, for_receiver, invalid, is_of_plain_type
from tocsin.workflows.values.encoding import NO_COPY, Encoded, encode
from tocsin.workflows.values.json_text import encode_json
from tocsin.workflows.values.plain_json import field_values, is_simple, objects_in
from tocsin.workflows.values.plain_json import fresh as fresh
from tocsin.workflows.values.plain_json import quoted as quoted
from tocsin.workflows.values.plain_json import to_json as to_json
from tocsin.workflows.values.refusals import Place, refuse_secrets
from tocsin.workflows.values.refusals import is_accepted as is_accepted
from tocsin.workflows.values.signatures import UNRESOLVED_FIX, Signature, signature_of

Arguments = dict[str, Any]  # {"args": […], "kwargs": {…}}
_CONTAINERS = (list, dict, set, frozenset, tuple)


def pack(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
    """Return the arguments of a call as JSON. Raises TypeError if the function does not accept them, NotJsonError."""
    return encode_arguments(function, args, kwargs).fields


def encode_call(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Payload:
    """Encode the arguments of a call that is awaited. Also raises NotJsonError if its result could never be read."""
    signature = signature_of(function)
    if not (signature.has_readable_result or is_accepted.get()) and chapter_rules.get().records_refusals:
        _check_result_type(signature, function)
    return encode_arguments(function, args, kwargs)


def _check_result_type(signature: Signature, function: Callable[..., Any]) -> None:
    annotation = signature.types.get("return", Any)
    problem = f"the result of {getattr(function, '__name__', function)} could not be read"
    if undefined_name := undefined_name_in(annotation):
        raise NotJsonError(f"{problem} ({undefined_name}): {UNRESOLVED_FIX}")
    try:
        declared_by(annotation).adapter  # noqa: B018
    except PydanticUserError as error:
        reason = error.message.partition(". ")[0].rstrip(".")
        raise NotJsonError(
            f"{problem} ({reason}): change the annotation, or add a pydantic serializer and validator with Annotated"
        ) from None
    signature.has_readable_result = chapter_rules.get() is CURRENT_RULES


def encode_arguments(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Payload:
    """Encode the arguments of a call. Raises the errors of `pack`."""
    signature = signature_of(function)
    if not kwargs and len(args) == signature.plain_count and all(map(is_simple, args)):
        return Payload({"args": list(args), "kwargs": {}})
    bound = signature.parameters.bind(*args, **kwargs)
    if not chapter_rules.get().checks_round_trip:
        return Payload(_pack_unchecked(signature, bound))
    for name, value in bound.arguments.items():
        bound.arguments[name] = _each(signature, name, partial(encode, place=Place(signature, name)), value)
    positional: Sequence[Encoded] = bound.args
    named: Mapping[str, Encoded] = bound.kwargs
    texts = {"args": b"[%b]" % b",".join(part.text or encode_json(part.form) for part in positional)}
    if named:
        pairs = (
            b"%b:%b" % (encode_json(name), part.text or encode_json(part.form))
            for name, part in named.items()
        )
        texts["kwargs"] = b"{%b}" % b",".join(pairs)
    fields = {
        "args": [part.form for part in positional],
        "kwargs": {name: part.form for name, part in named.items()},
    }
    return Payload(fields, texts, signature, [bound])


def pack_untyped(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
    """Return the arguments of a call by name as plain JSON. Raises NotJsonError."""
    values = {"args": to_json(list(args)), "kwargs": to_json(dict(kwargs))}
    if chapter_rules.get().refuses_lost_parts:
        for name, value in (*enumerate(args, 1), *kwargs.items()):
            refuse_secrets(value, f"argument {name}")
    return values


def pack_result(function: Callable[..., Any], result: Any, *, is_public: bool = True) -> Any:
    """Return the result of a function as JSON. Raises NotJsonError.

    `is_public` is false for activities, whose results only workflow code reads; see `tagged_form`.
    """
    return encode_result(function, result, is_public=is_public).fields["result"]


def encode_result(function: Callable[..., Any], result: Any, *, is_public: bool) -> Payload:
    """Encode the result of a function. Raises NotJsonError."""
    if is_simple(result):
        return Payload({"result": result})
    signature = signature_of(function)
    if not chapter_rules.get().checks_round_trip:
        if _has_union(signature.types.get("return", Any)):
            _refuse_changed_class(result, partial(result_of, function), "the result")
        return Payload({"result": to_json(result)})
    encoded = encode(result, Place(signature, "return", is_public))
    texts = {"result": encoded.text or encode_json(encoded.form)}
    return Payload({"result": encoded.form}, texts, signature, [encoded])


def _each(signature: Signature, name: str, change: Callable[[Any], Any], value: Any) -> Any:
    """Return the changed value of a parameter; for `*args` and `**kwargs`, all changed values."""
    match signature.parameters.parameters[name].kind:
        case inspect.Parameter.VAR_POSITIONAL:
            return tuple(map(change, value))
        case inspect.Parameter.VAR_KEYWORD:
            return {keyword: change(part) for keyword, part in value.items()}
        case _:
            return change(value)


# Chapters without `checks_round_trip`. Their code may have caught these errors, so the texts must stay the same.


def _pack_unchecked(signature: Signature, bound: inspect.BoundArguments) -> Arguments:
    values = {"args": to_json(bound.args), "kwargs": to_json(bound.kwargs)}
    for name, value in bound.arguments.items():
        if not is_simple(value):
            refuse_secrets(value, f"argument {name}")
            if _has_union(annotation := signature.types.get(name, Any)):
                read = partial(_each, signature, name, partial(decode, annotation))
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
            first = type(sent).__name__
            second = type(received).__name__
            raise NotJsonError(
                f"{place} contains a {first}, which would arrive as a {second} because its fields fit both: "
                f'give each class a field such as kind: Literal["{first.lower()}"]'
            )
        elif type(sent) is not type(received):
            return  # a subclass may have more fields


def _has_union(annotation: Any) -> bool:
    try:
        return any(part.get("type") == "union" for part in declared_by(annotation).schemas)
    except PydanticUserError:  # a class that pydantic cannot read is reported where the value is read
        return False


# Reading.


def unpack(function: Callable[..., Any], values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments with the types of the function's annotations. Raises TypeError, ValueError."""
    signature = signature_of(function)
    args = values.get("args", ())
    kwargs = values.get("kwargs")
    types = signature.types
    is_positional = not kwargs and len(args) == signature.plain_count
    names = signature.parameters.parameters
    if is_positional and all(map(is_of_plain_type, map(types.get, names), args, strict=False)):
        return list(args), {}
    args = fresh(args)

    def typed(name: str, value: Any) -> Any:
        try:
            return _each(signature, name, partial(decode, types.get(name, Any)), value)
        except ValidationError as error:
            raise invalid(error, f"argument {name}") from None

    if is_positional:
        return list(map(typed, names, args, strict=False)), {}
    bound = signature.parameters.bind(*args, **fresh(kwargs or {}))
    bound.arguments.update({name: typed(name, value) for name, value in bound.arguments.items()})
    return list(bound.args), dict(bound.kwargs)


def take_arguments(function: Callable[..., Any], payload: Payload) -> tuple[list[Any], dict[str, Any]]:
    """Return what `unpack` does, from the sender's copies if this is the first receiver."""
    signature = signature_of(function)
    if (bound := _take_copy(signature, payload)) is None:
        return unpack(function, payload.fields)

    def typed(name: str, encoded: Encoded) -> Any:
        annotation = signature.types.get(name, Any)
        if encoded.copy is not NO_COPY:
            return for_receiver(declared_by(annotation), encoded.copy)
        try:
            return decode(annotation, fresh(encoded.form))
        except ValidationError as error:
            raise invalid(error, f"argument {name}") from None

    for name, value in bound.arguments.items():
        bound.arguments[name] = _each(signature, name, partial(typed, name), value)
    return list(bound.args), dict(bound.kwargs)


def take_result(function: Callable[..., Any], payload: Payload) -> Any:
    """Return what `result_of` does, from the sender's copy if this is the first receiver."""
    signature = signature_of(function)
    if (encoded := _take_copy(signature, payload)) is None or encoded.copy is NO_COPY:
        return result_of(function, fresh(payload.fields["result"]))
    return for_receiver(declared_by(signature.types.get("return", Any)), encoded.copy)


def _take_copy(signature: Signature, payload: Payload) -> Any:
    """Remove and return what the sender has decoded. Earlier rules read a tagged form differently than its sender."""
    return payload.take_copy(signature) if chapter_rules.get() is CURRENT_RULES else None


def result_of(function: Callable[..., Any], value: Any) -> Any:
    """Return a result with the type of the function's annotation. Raises ValueError."""
    signature = signature_of(function)
    # An activity does not know the rules of its workflow, and may tag its result.
    types = signature.resolved if signature.unresolved and tagged_form.has_tags(value) else signature.types
    try:
        return decode_result(types.get("return", Any), value)
    except ValidationError as error:
        raise invalid(error, "result") from None


def computes_defaults(function: Callable[..., Any]) -> bool:
    """Return whether the type of an argument computes a default, such as `uuid4`, that differs each time."""
    signature = signature_of(function)
    if not signature.types:
        return False
    if signature.computes_defaults is None:
        signature.computes_defaults = any(
            part.get("default_factory") not in (None, *_CONTAINERS)
            for annotation in signature.types.values()
            for part in declared_by(annotation).schemas
        )
    return signature.computes_defaults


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
