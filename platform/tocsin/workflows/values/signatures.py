"""Signatures and resolved annotations of activities, workflows and the functions of messages."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable, Hashable
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import update_wrapper
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, cast, get_type_hints

from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values.generics import substituted_in_method

UNRESOLVED_FIX = "define or import the name at the top level of the module, not under TYPE_CHECKING"


@dataclass(slots=True, kw_only=True)
class Signature:
    """Parameters of one function with their types. The result has the name `return`."""

    function_id: int
    parameters: inspect.Signature
    plain_count: int | None  # number of parameters if all are ordinary ones, whose arguments need no `bind`
    resolved: dict[str, Any]
    unresolved: dict[str, str]  # errors of the annotations that cannot be resolved
    computes_defaults: bool | None = None  # cache of `data.computes_defaults`
    has_readable_result: bool = False  # `data.encode_call` has checked it

    @property
    def types(self) -> dict[str, Any]:
        """Annotations by name."""
        return {} if self.unresolved and not chapter_rules.get().resolves_each_annotation else self.resolved

    def with_own_defaults(self, args: list[Any], kwargs: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments with copies of the mutable defaults, which all calls of a process would share."""
        copies = {}
        for position, (name, parameter) in enumerate(self.parameters.parameters.items()):
            is_open = parameter.kind is parameter.POSITIONAL_OR_KEYWORD and position >= len(args)
            if (is_open or parameter.kind is parameter.KEYWORD_ONLY) and not isinstance(
                parameter.default, Hashable
            ):
                with suppress(TypeError):  # it has a lock or a connection
                    copies[name] = deepcopy(parameter.default)
        return args, copies | kwargs


def signature_of(function: Callable[..., Any]) -> Signature:
    """Return the signature of a function, or of the function that it wraps.

    It is cached in an attribute of the function, so a function that a workflow defines is freed with its signature.
    The code object is not a valid key: all wrappers of a decorator share it, and so do closures.
    """
    if isinstance(function, MethodType):
        owner = function.__func__
        attribute = "_tocsin_method_signature"
    else:
        owner = function
        attribute = "_tocsin_signature"
    signature: Signature | None = getattr(owner, attribute, None)
    if signature is None or signature.function_id != id(owner):  # `functools.wraps` copies attributes
        signature = _inspect(function, id(owner))
        if isinstance(attributes := getattr(owner, "__dict__", None), dict):
            attributes[attribute] = signature
    return signature


def inherited_by(cls: type, method: MethodType) -> MethodType:
    """Return an inherited method, or a copy whose signature has the type arguments that the class gives it."""
    signature = signature_of(method)
    resolved = substituted_in_method(cls, method.__name__, signature.resolved)
    if resolved == signature.resolved:
        return method
    original = cast(FunctionType, method.__func__)
    copy = FunctionType(
        original.__code__, original.__globals__, None, original.__defaults__, original.__closure__
    )
    copy.__kwdefaults__ = original.__kwdefaults__
    update_wrapper(copy, original)
    inherited = MethodType(copy, method.__self__)
    signature_of(inherited).resolved = resolved
    return inherited


def _inspect(function: Callable[..., Any], function_id: int) -> Signature:
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    parameters = signature.parameters.values()
    annotations = {parameter.name: parameter.annotation for parameter in parameters}
    annotations["return"] = signature.return_annotation
    original = inspect.unwrap(function)
    names = getattr(original, "__globals__", {})
    type_params = getattr(original, "__type_params__", ())
    resolved: dict[str, Any] = {}
    unresolved = {}
    for name, annotation in annotations.items():
        if annotation is not signature.empty:
            holder = SimpleNamespace(__annotations__={name: annotation}, __type_params__=type_params)
            try:
                resolved |= get_type_hints(holder, names, include_extras=True)
            except Exception as error:  # an annotation can be any expression
                unresolved[name] = str(error)
    is_plain = all(parameter.kind is parameter.POSITIONAL_OR_KEYWORD for parameter in parameters)
    return Signature(
        function_id=function_id,
        parameters=signature,
        plain_count=len(parameters) if is_plain else None,
        resolved=resolved,
        unresolved=unresolved,
    )
