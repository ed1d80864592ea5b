"""Classes that an annotation declares for each part of a value.

A part whose class is not declared at its position is converted on purpose: a dict for a model, an int for a float,
anything for `Any`. Caches are bounded, because each execution of a workflow may define its classes anew.
"""

from __future__ import annotations

import copy
import dataclasses
import typing
from collections import abc, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property, lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

import pydantic
from pydantic import BaseModel, ConfigDict, PydanticUserError, StringConstraints, TypeAdapter

MAX_CACHED = 4096
_DATETIMES = (pydantic.AwareDatetime, pydantic.PastDatetime, pydantic.FutureDatetime)
_QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
_ABSTRACT = (abc.MutableMapping, abc.Mapping, abc.MutableSet, abc.Set)
_SEQUENCES = (list, tuple, deque)


class Declared:
    """Alternatives of the annotations at one position of a value, by their classes.

    `is_validated`: the position is in a model, whose validators have already run.
    """

    def __init__(self, *annotations: Any, is_validated: bool = False) -> None:
        self._annotations, self.is_validated = annotations, is_validated
        self.alternatives: dict[type, list[Any]] = defaultdict(list)
        for annotation in annotations:
            for cls, alternative in _alternatives(annotation, is_validated):
                self.alternatives[cls].append(alternative)
        self.is_union = sum(len(same) for cls, same in self.alternatives.items() if cls is not NoneType) > 1

    @cached_property
    def adapter(self) -> TypeAdapter[Any]:
        """Adapter that accepts a number as a text, since the command line sends `7` as a number."""
        (annotation,) = self._annotations
        try:
            return TypeAdapter(annotation, config=ConfigDict(coerce_numbers_to_str=True))
        except PydanticUserError:  # models have their own configuration
            return TypeAdapter(annotation)

    @cached_property
    def literal_numbers(self) -> dict[str, int]:
        """Numbers of a `Literal` by their texts, if no other class is declared."""
        annotations = self.alternatives[int] if self.alternatives.keys() == {int} else []
        return {str(number): number for annotation in annotations for number in get_args(annotation)}

    def parametrized(self, generic: type) -> type:
        """Return `Page[Line]` for the model `Page` if only that is declared; otherwise the class itself."""
        classes = [
            cls
            for cls in self.alternatives
            if getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") is generic
        ]
        return classes[0] if len(classes) == 1 else generic

    def narrowed(self, record: Any, subclass: type) -> Any:
        """Return a record as a `subclass` if the validators of this position make it one; otherwise unchanged."""
        for annotation in self._annotations:
            with suppress(ValueError, PydanticUserError):
                # Copied: a validator may change its argument, which belongs to the sender.
                validated = declared_by(annotation).adapter.validate_python(copy.deepcopy(record))
                if type(validated) is subclass:
                    return validated
        return record


def declared_by(annotation: Any) -> Declared:
    """Return the classes of an annotation."""
    if isinstance(annotation, type):
        return _cached(annotation, "")
    try:
        return _cached(annotation, repr(annotation))  # unions are equal in any order, but are read in theirs
    except TypeError:  # the annotation cannot be hashed
        return Declared(annotation)


@lru_cache(MAX_CACHED)
def _cached(annotation: Any, _text: str) -> Declared:
    return Declared(annotation)


def _alternatives(annotation: Any, is_validated: bool) -> Iterator[tuple[type, Any]]:
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        converts = not is_validated and any(map(_is_validator, args[1:]))
        yield from (
            pair for pair in _alternatives(args[0], is_validated) if not converts or is_record(pair[0])
        )
    elif origin in (Union, UnionType) or getattr(origin, "_name", "") in _QUALIFIERS:
        for member in args:
            yield from _alternatives(member, is_validated)
    elif origin is Literal:
        yield from dict.fromkeys((cls, annotation if cls is int else cls) for cls in map(type, args))
    elif isinstance(annotation, typing.NewType):
        yield from _alternatives(annotation.__supertype__, is_validated)
    elif type(origin or annotation).__name__ == "TypeAliasType":  # of typing or of typing_extensions
        yield from _alternatives(_substituted((origin or annotation).__value__, annotation), is_validated)
    elif isinstance(cls := origin or annotation, type) and cls not in (Any, object):
        yield datetime if cls in _DATETIMES else dict if _is_typed_dict(cls) else cls, annotation
    elif annotation is None:
        yield NoneType, NoneType


def _is_validator(metadata: Any) -> bool:
    return isinstance(metadata, StringConstraints) or hasattr(metadata, "__get_pydantic_core_schema__")


def _is_typed_dict(cls: type) -> bool:
    return hasattr(cls, "__required_keys__")


def is_record(cls: type) -> bool:
    """Return whether a class is a model or a dataclass."""
    return hasattr(cls, "__pydantic_fields__") or dataclasses.is_dataclass(cls)


def _substituted(annotation: Any, generic: Any) -> Any:
    """Return an annotation inside a generic type such as `Box[date]`, with its type variables replaced."""
    values = dict(zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False))
    if isinstance(annotation, TypeVar):
        return values.get(annotation, Any)
    variables = getattr(annotation, "__parameters__", ()) if values and get_origin(annotation) else ()
    return annotation[tuple(values.get(variable, Any) for variable in variables)] if variables else annotation


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """Declared class of a value, and the declarations of its parts."""

    cls: type
    kind: Literal["record", "mapping", "set", "sequence", "scalar"]
    annotation: Any
    named: dict[Any, Declared]  # fields, keys of a TypedDict, positions of a tuple
    unnamed: Declared
    keys: Declared
    defaults: dict[str, Any]  # of the model's fields that are omitted while they are unset
    excluded: frozenset[str]  # fields that the model never writes
    json_fields: dict[str, Any]  # annotations of the fields that the model parses from a JSON text

    def part(self, key: Any) -> Declared:
        """Return the declaration of the part with this name, key or index."""
        return self.named.get(key, self.unnamed)


def _shape_of(declared: Declared, actual: type) -> Shape | None:
    """Return the shape of values of the class `actual` at a position; None if they are converted there."""
    cls = _nearest(declared, actual)
    if cls is None:
        return None
    if is_record(cls):
        cls = actual
    annotations = declared.alternatives.get(cls, [cls])
    fields = cls.model_fields if issubclass(cls, BaseModel) else {}
    is_validated = declared.is_validated or hasattr(cls, "__pydantic_fields__")
    parts = [_parts(cls, annotation) for annotation in annotations]

    def merged(key: Any) -> Declared:
        return Declared(*(named.get(key, unnamed) for named, unnamed, _ in parts), is_validated=is_validated)

    return Shape(
        cls=cls,
        kind=_kind(cls),
        annotation=annotations[0],
        named={key: merged(key) for named, _, _ in parts for key in named},
        unnamed=merged(None),
        keys=Declared(*(keys for _, _, keys in parts), is_validated=is_validated),
        defaults={
            name: field.get_default(call_default_factory=True)
            for name, field in fields.items()
            if _has_constant_default(field)
        },
        excluded=frozenset(name for name, field in fields.items() if field.exclude),
        json_fields={
            name: annotation
            for name, field in fields.items()
            if _parses_json(annotation := field.rebuild_annotation())
        },
    )


shape_of: Callable[[Declared, type], Shape | None] = lru_cache(MAX_CACHED)(_shape_of)


def _nearest(declared: Declared, actual: type) -> type | None:
    """Return the declared class that is nearest to a class. Lists and tuples can replace each other."""
    for cls in (*actual.__mro__, *(abstract for abstract in _ABSTRACT if issubclass(actual, abstract))):
        if cls in declared.alternatives:
            return cls
    if not issubclass(actual, _SEQUENCES):
        return None
    return next((cls for cls in declared.alternatives if _kind(cls) == "sequence"), None)


def _kind(cls: type) -> Literal["record", "mapping", "set", "sequence", "scalar"]:
    if is_record(cls):
        return "record"
    if issubclass(cls, abc.Mapping):
        return "mapping"
    if issubclass(cls, abc.Set):
        return "set"
    return (
        "sequence" if issubclass(cls, _SEQUENCES) or cls in (abc.Sequence, abc.MutableSequence) else "scalar"
    )


def _parts(cls: type, annotation: Any) -> tuple[dict[Any, Any], Any, Any]:
    """Return the annotations of the named parts, of all other parts, and of the keys."""
    origin, args = get_origin(annotation) or annotation, get_args(annotation)
    if hasattr(cls, "__pydantic_fields__"):
        return {name: field.annotation for name, field in cls.__pydantic_fields__.items()}, Any, Any
    if is_record(cls) or _is_typed_dict(origin) or hasattr(cls, "_fields"):
        try:
            hints = get_type_hints(origin, localns={origin.__name__: origin}, include_extras=True)
        except NameError:  # pydantic cannot read the class either
            hints = {}
        named = {name: _substituted(hint, annotation) for name, hint in hints.items()}
        return dict(enumerate(named.values())) if issubclass(cls, tuple) else named, Any, Any
    if issubclass(cls, abc.Mapping):
        keys, values, *_ = (*args, Any, Any)
        return {}, values, keys
    if cls is tuple and ... not in args:
        return dict(enumerate(args)), Any, Any
    members = args[0] if args else Any
    return {}, members, members


def _parses_json(annotation: Any) -> bool:
    """Return whether an annotation, or a member of its union, is pydantic's `Json`."""
    if get_origin(annotation) in (Annotated, Union, UnionType):
        return any(map(_parses_json, get_args(annotation)))
    return annotation is pydantic.Json or type(annotation) is pydantic.Json


def _has_constant_default(field: Any) -> bool:
    """Return whether the reader would find the same default. The tag of a union's member is always written."""
    is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
    return not (field.is_required() or is_tag) and field.default_factory in (None, list, dict, set)
