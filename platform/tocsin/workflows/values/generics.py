"""Substitution of type variables in the annotations of generic classes."""

from __future__ import annotations

import inspect
import typing
from annotationlib import Format
from collections.abc import Iterator
from typing import Any, TypeVar, Union, get_args, get_origin

from tocsin.workflows.history.rules import chapter_rules


def generic_origin(cls: type) -> type:
    """Return `Page` for the model `Page[Line]`; other classes unchanged."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def implied_by(variable: TypeVar) -> Any:
    """Return the annotation by which pydantic reads a type variable without an argument."""
    if not chapter_rules.get().infers_type_arguments:
        return Any
    if variable.has_default():
        return variable.__default__
    return Union[variable.__constraints__ or variable.__bound__ or Any]  # noqa: UP007


def substituted(annotation: Any, generic: Any) -> Any:
    """Return an annotation inside a generic type such as `Box[date]`, with its type variables replaced."""
    values = dict(zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False))
    if isinstance(annotation, TypeVar):
        return values.get(annotation, implied_by(annotation))
    variables = getattr(annotation, "__parameters__", ()) if values and get_origin(annotation) else ()
    return annotation[tuple(values.get(variable, Any) for variable in variables)] if variables else annotation


def substituted_fields(cls: type, hints: dict[str, Any], declared_base: Any) -> dict[str, Any]:
    """Return the annotations of a dataclass's fields, each with the type arguments of the class that defines it."""
    aliases = dict(_generic_bases(cls, declared_base))
    owners = {
        name: base
        for base in reversed(cls.__mro__)
        for name in inspect.get_annotations(base, format=Format.FORWARDREF)
    }
    return {name: substituted(hint, aliases.get(owners.get(name, cls))) for name, hint in hints.items()}


def substituted_in_method(cls: type, name: str, hints: dict[str, Any]) -> dict[str, Any]:
    """Return the annotations of a method that a class inherits, with the type arguments of its base classes."""
    owner = next(base for base in cls.__mro__ if name in vars(base))
    alias = dict(_generic_bases(cls, None)).get(owner)
    return {key: substituted(hint, alias) for key, hint in hints.items()} if get_args(alias) else hints


def _generic_bases(alias: Any, declared_base: Any) -> Iterator[tuple[type, Any]]:
    """Yield a class and its bases, each with its type arguments. Missing ones are those of the declared base."""
    cls = get_origin(alias) or alias
    if cls is get_origin(declared_base) and alias.__parameters__:
        alias = declared_base
    yield cls, alias
    written = {get_origin(base): base for base in vars(cls).get("__orig_bases__", ())}
    for base in cls.__bases__:
        if base is not typing.Generic and base is not typing.Protocol:
            yield from _generic_bases(substituted(written.get(base, base), alias), declared_base)
