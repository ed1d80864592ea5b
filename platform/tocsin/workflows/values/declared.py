"""Classes that an annotation declares for each part of a value.

A part whose class is not declared at its position is converted on purpose: a dict for a model, an int for a float,
anything for `Any`. Caches are bounded, because each execution of a workflow may define its classes anew.
"""

from __future__ import annotations

import copy
import dataclasses
import typing
from collections import abc, defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from functools import cached_property, lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

import pydantic
from pydantic import BaseModel, PydanticUserError, StringConstraints, TypeAdapter

from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values.adapters import adapter_for, has_own_serializer
from tocsin.workflows.values.contents import ATOMS, MAX_CACHED
from tocsin.workflows.values.generics import generic_origin, implied_by, substituted, substituted_fields
from tocsin.workflows.values.plain_json import objects_in, sort_key

_DATETIMES = (pydantic.AwareDatetime, pydantic.PastDatetime, pydantic.FutureDatetime)
_QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
_ABSTRACT = (abc.MutableMapping, abc.Mapping, abc.MutableSet, abc.Set)
_ITERABLES = (abc.Iterable, abc.Generator)
_SEQUENCES = (list, tuple, deque)
_ACTIVE_SCHEMAS = ("function", "call", "set", "frozenset")


class Declared:
    """Alternatives of the annotations at one position of a value, by their classes.

    `is_validated`: the position is in a model, whose validators have already run.
    """

    def __init__(self, *annotations: Any, is_validated: bool = False) -> None:
        self._annotations = annotations
        self.is_validated = is_validated
        self._rules = chapter_rules.get()
        self.alternatives: dict[type, list[Any]] = defaultdict(list)
        self._literals: list[Any] = []
        for annotation in annotations:
            for cls, alternative in _alternatives(annotation, is_validated):
                is_literal = get_origin(alternative) is Literal
                self.alternatives[cls].append(cls if is_literal else alternative)
                self._literals += get_args(alternative) if is_literal else ()
        self.is_union = sum(len(same) for cls, same in self.alternatives.items() if cls is not NoneType) > 1

    @cached_property
    def adapter(self) -> TypeAdapter[Any]:
        """Adapter that reads the values. Raises PydanticUserError."""
        (annotation,) = self._annotations
        return adapter_for(annotation, self._rules)

    @cached_property
    def has_own_serializers(self) -> bool:
        """Whether this position or a part of it has a serializer that plain JSON would ignore."""
        return self._rules.reads_own_types and has_own_serializer(self.adapter.core_schema)

    @cached_property
    def serialized(self) -> list[tuple[type, Any]]:
        """Classes with a serializer at this position, each with its annotation."""
        pairs = (pair for annotation in self._annotations for pair in _serialized(annotation))
        return list(pairs) if self._rules.reads_own_types else []

    def serializing_annotation(self, value: Any) -> Any:
        """Return the annotation whose serializer writes a value; None if there is none."""
        return next((annotation for cls, annotation in self.serialized if isinstance(value, cls)), None)

    @cached_property
    def schema_types(self) -> set[str]:
        """Types of the pydantic schema and of all schemas in it."""
        return {part["type"] for part in self.schemas if isinstance(part.get("type"), str)}

    @cached_property
    def has_parts(self) -> bool:
        """Whether a record or a container is declared."""
        return any(_kind(cls) != "scalar" for cls in self.alternatives)

    @cached_property
    def schemas(self) -> list[dict[str, Any]]:
        """The pydantic schema, and all schemas in it."""
        return [part for part in objects_in(self.adapter.core_schema) if isinstance(part, dict)]

    @cached_property
    def is_inert(self) -> bool:
        """Whether validation calls no code of the application and creates no sets."""
        return not any(
            part.get("post_init")
            or part.get("custom_init")
            or str(part.get("type")).startswith(_ACTIVE_SCHEMAS)
            for part in self.schemas
        )

    @cached_property
    def literal_numbers(self) -> dict[str, int]:
        """Numbers of a `Literal` by their texts, if no other class is declared."""
        return {str(number): number for number in self._literals} if self.alternatives.keys() == {int} else {}

    @cached_property
    def unrecognized_members(self) -> dict[str, Enum]:
        """Members of enums that pydantic does not recognize by their JSON, by `sort_key`.

        These are in a `Literal`, or have a value that JSON changes, such as a `Decimal` or a tuple.
        """
        members = [member for member in self._literals if isinstance(member, Enum) and member != member.value]
        enums = [cls for cls in self.alternatives if issubclass(cls, Enum)]
        members += [member for cls in enums for member in cls if type(member.value) not in ATOMS]
        return {sort_key(member): member for member in reversed(members)}

    def parametrized(self, model: BaseModel) -> type:
        """Return the declared `Page[Line]` for a `Page` with no or other type arguments; else the model's class."""
        classes = [cls for cls in self.alternatives if generic_origin(cls) is generic_origin(type(model))]
        if len(classes) > 1:
            classes = [cls for cls in classes if self.narrowed(model, cls) is not model]
        return classes[0] if classes else type(model)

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
        return _cached(annotation, chapter_rules.get().number)
    try:
        # Unions are equal in any order, but are read in theirs.
        return _cached(annotation, repr(annotation), chapter_rules.get().number)
    except TypeError:  # the annotation cannot be hashed
        return Declared(annotation)


def undefined_name_in(annotation: Any) -> str | None:
    """Return the error for a name that a field or an alias in an annotation uses, and that is not defined."""
    try:
        declared_by(annotation).adapter.rebuild()
    except NameError as error:
        return str(error).partition("\n")[0]  # pydantic appends a link
    except Exception:  # a class that pydantic cannot read is reported where a value is read
        return None
    return None


@lru_cache(MAX_CACHED)
def _cached(annotation: Any, *_cache_keys: object) -> Declared:
    return Declared(annotation)


def _alternatives(annotation: Any, is_validated: bool) -> Iterator[tuple[type, Any]]:
    origin = get_origin(annotation)
    args = get_args(annotation)
    if origin is Annotated:
        converts = not is_validated and any(map(_is_validator, args[1:]))
        yield from (
            pair for pair in _alternatives(args[0], is_validated) if not converts or is_record(pair[0])
        )
    elif origin in (Union, UnionType) or getattr(origin, "_name", "") in _QUALIFIERS:
        for member in args:
            yield from _alternatives(member, is_validated)
    elif origin is Literal:
        yield from dict.fromkeys((type(value), annotation) for value in args)
    elif isinstance(annotation, TypeVar):
        yield from _alternatives(implied_by(annotation), is_validated)
    elif isinstance(annotation, typing.NewType):
        yield from _alternatives(annotation.__supertype__, is_validated)
    elif type(origin or annotation).__name__ == "TypeAliasType":  # of typing or of typing_extensions
        yield from _alternatives(substituted((origin or annotation).__value__, annotation), is_validated)
    elif (origin or annotation) in _ITERABLES and chapter_rules.get().keeps_iterables:
        yield list, list[args[0]] if args else list  # type: ignore[valid-type]
    elif isinstance(cls := origin or annotation, type) and cls not in (Any, object):
        yield datetime if cls in _DATETIMES else dict if _is_typed_dict(cls) else cls, annotation
    elif annotation is None:
        yield NoneType, NoneType


def _serialized(annotation: Any) -> Iterator[tuple[type, Any]]:
    origin = get_origin(annotation)
    args = get_args(annotation)
    if origin is Annotated and any(map(_is_serializer, args[1:])):
        classes = [cls for cls, _ in _alternatives(args[0], is_validated=True)]
        yield from ((cls, annotation) for cls in classes or [object])
    elif origin is Annotated:
        yield from _serialized(args[0])
    elif origin in (Union, UnionType) or getattr(origin, "_name", "") in _QUALIFIERS:
        for member in args:
            yield from _serialized(member)
    elif type(origin or annotation).__name__ == "TypeAliasType":
        yield from _serialized(substituted((origin or annotation).__value__, annotation))


def _is_serializer(metadata: Any) -> bool:
    return isinstance(metadata, pydantic.PlainSerializer | pydantic.WrapSerializer)


def _is_validator(metadata: Any) -> bool:
    return isinstance(metadata, StringConstraints) or hasattr(metadata, "__get_pydantic_core_schema__")


def _is_typed_dict(cls: type) -> bool:
    return hasattr(cls, "__required_keys__")


def is_record(cls: type) -> bool:
    """Return whether a class is a model or a dataclass."""
    return hasattr(cls, "__pydantic_fields__") or dataclasses.is_dataclass(cls)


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
    generic_fields: frozenset[str]  # fields of a dataclass whose type arguments pydantic may not apply
    json_fields: dict[str, Any]  # annotations of the fields that the model parses from a JSON text

    def part(self, key: Any) -> Declared:
        """Return the declaration of the part with this name, key or index."""
        return self.named.get(key, self.unnamed)

    def is_json_field(self, name: str) -> bool:
        """Return whether this field is written as a JSON text."""
        return name in self.json_fields and chapter_rules.get().writes_json_fields


def shape_of(declared: Declared, actual: type) -> Shape | None:
    """Return the shape of values of the class `actual` at a position; None if they are converted there."""
    return _shape_of(declared, actual, chapter_rules.get().infers_type_arguments)


@lru_cache(MAX_CACHED)
def _shape_of(declared: Declared, actual: type, infers_type_arguments: bool) -> Shape | None:
    nearest = _nearest(declared, actual)
    if nearest is None:
        return None
    cls = actual if is_record(nearest) else nearest
    annotations = declared.alternatives.get(cls, [cls])
    fields = cls.model_fields if issubclass(cls, BaseModel) else {}
    is_validated = declared.is_validated or hasattr(cls, "__pydantic_fields__")
    parts = [_parts(cls, annotation) for annotation in annotations]
    generic_fields: frozenset[str] = frozenset()
    if infers_type_arguments and dataclasses.is_dataclass(cls) and issubclass(cls, typing.Generic):
        unsubstituted = parts[0][0]
        parts = [
            (substituted_fields(cls, _hints(cls), base), Any, Any) for base in declared.alternatives[nearest]
        ]
        generic_fields = frozenset(
            name for named, _, _ in parts for name in named if named[name] != unsubstituted[name]
        )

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
        generic_fields=generic_fields,
        json_fields={
            name: annotation
            for name, field in fields.items()
            if _parses_json(annotation := field.rebuild_annotation())
        },
    )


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
    origin = get_origin(annotation) or annotation
    args = get_args(annotation)
    if hasattr(cls, "__pydantic_fields__"):
        return _hints(cls), Any, Any
    if is_record(cls) or _is_typed_dict(origin) or hasattr(cls, "_fields"):
        named = {name: substituted(hint, annotation) for name, hint in _hints(origin).items()}
        return dict(enumerate(named.values())) if issubclass(cls, tuple) else named, Any, Any
    if issubclass(cls, abc.Mapping):
        keys, values, *_ = (*args, Any, Any)
        return {}, values, keys
    if cls is tuple and ... not in args:
        return dict(enumerate(args)), Any, Any
    members = args[0] if args else Any
    return {}, members, members


def _hints(cls: type) -> dict[str, Any]:
    """Return the annotations of the fields of a class."""
    if hasattr(cls, "__pydantic_fields__"):
        hints = {
            name: field.rebuild_annotation() if any(map(_is_serializer, field.metadata)) else field.annotation
            for name, field in cls.__pydantic_fields__.items()
        }
        if (origin := generic_origin(cls)) is not cls and chapter_rules.get().infers_type_arguments:
            hints |= {name: _hints(origin)[name] for name, hint in hints.items() if _has_placeholder(hint)}
        return hints
    try:
        return get_type_hints(cls, localns={cls.__name__: cls}, include_extras=True)
    except NameError:  # pydantic cannot read the class either
        return {}


def _has_placeholder(annotation: Any) -> bool:
    """Return whether pydantic has left a placeholder where a generic model refers to itself."""
    is_placeholder = type(annotation).__name__ == "PydanticRecursiveRef"
    return is_placeholder or any(map(_has_placeholder, get_args(annotation)))


def _parses_json(annotation: Any) -> bool:
    """Return whether an annotation or a part of it is pydantic's `Json`, with no alternative but None."""
    if get_origin(annotation) in (Union, UnionType):
        return all(member is NoneType or _parses_json(member) for member in get_args(annotation))
    is_json = annotation is pydantic.Json or type(annotation) is pydantic.Json
    return is_json or any(map(_parses_json, get_args(annotation)))


def _has_constant_default(field: Any) -> bool:
    """Return whether the reader would find the same default. The tag of a union's member is always written."""
    is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
    return not (field.is_required() or is_tag) and field.default_factory in (None, list, dict, set)


def shape_for(value: Any, declared: Declared) -> Shape | None:
    """Return the shape of a value that is sent; None if the value is converted."""
    shape = shape_of(declared, type(value))
    if shape is None and isinstance(value, BaseModel) and chapter_rules.get().infers_type_arguments:
        return shape_of(declared, declared.parametrized(value))
    return shape


def fields_of(record: Any) -> dict[str, Any]:
    """Return the fields of a model or a dataclass by name."""
    if isinstance(record, BaseModel):
        values = vars(record)
        fields = {name: values[name] for name in record.__pydantic_fields__ if name in values}
        return fields | record.__pydantic_extra__ if record.__pydantic_extra__ else fields
    return {field.name: getattr(record, field.name, None) for field in dataclasses.fields(record)}
