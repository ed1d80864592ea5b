"""Parameters of a workflow as JSON, so that any process can decide whether a release takes some arguments. Pure.

A *form* describes the values at one position. It is None for any value, or else a list of alternatives:

    {"type": "null" | "text" | "number" | "scalar"}
    {"type": "choice", "values": […]}
    {"type": "array", "items": form}
    {"type": "object", "fields": {key: form}, "required": [[keys of one field], …], "rest": form}

An object without `rest` loses the keys that are not among its fields. The alternative of a subclass has
`"isSubclass": true`, and takes only tagged values. `tocsin.workflows.values.parameter_forms` creates the forms.

Weakness: a form has neither constraints nor validators, which only the release's own workers apply.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

Form = list[dict[str, Any]] | None
CLASS, MODULE, VALUE = "tocsin/class", "tocsin/module", "tocsin/value"  # see `workflows/values/tagged_form`
TYPED = "tocsin/typed"  # the only key of an object that holds a text typed on a command line
SEALED = "tocsin/sealed"  # the only key of an object that holds an encoded value
_MAX_KEY_CHARS = 80


@dataclass(frozen=True, slots=True)
class Parameters:
    """Parameters of a function. `named` is an object; `positions` are the keys of its positional arguments."""

    positions: list[str]
    named: dict[str, Any]
    has_var_args: bool = False

    def misfit(self, values: Mapping[str, Any]) -> str | None:
        """Return why `args` and `kwargs` would be refused or lose a part, without their values; None if they fit.

        An encrypted argument fits any form.
        """
        args = values.get("args") or ()
        if len(args) > len(self.positions) and not self.has_var_args:
            return f"argument {len(self.positions) + 1} has no parameter"
        named = dict(zip(self.positions, args, strict=False)) | (values.get("kwargs") or {})
        problem = _object_misfit(self.named, named)
        return problem and f"argument {problem[1:]}"

    def moved(self, earlier: Parameters, values: Mapping[str, Any]) -> str | None:
        """Return which positional argument of `earlier` would reach another parameter; None if there is none."""
        for index, name in enumerate(earlier.positions[: len(values.get("args") or ())]):
            if name in self.positions and self.positions.index(name) != index:
                return f"argument {name} has another position"
        return None

    def covers(self, other: Parameters) -> bool:
        """Return whether these parameters take all arguments that the `other` ones take."""
        return (
            self.positions[: len(other.positions)] == other.positions
            and self.has_var_args >= other.has_var_args
            and _covers([self.named], [other.named])
        )


def is_sealed(values: Mapping[str, Any]) -> bool:
    """Return whether any argument is encrypted."""
    arguments = [*(values.get("args") or ()), *(values.get("kwargs") or {}).values()]
    return any(isinstance(value, dict) and SEALED in value for value in arguments)


def _misfit(form: Form, value: Any) -> str | None:
    """Return the path of the first part that does not fit, followed by the problem."""
    if form is None or (isinstance(value, dict) and (SEALED in value or VALUE in value)):
        return None
    if isinstance(value, dict) and value.keys() == {TYPED}:
        text = str(value[TYPED])
        with suppress(ValueError):
            return _misfit(form, text) and _misfit(form, json.loads(text))
        value = text
    problems = []
    for alternative in form:
        match alternative["type"], value:
            case "object", dict() if CLASS in value or "isSubclass" not in alternative:
                problems.append(_object_misfit(alternative, value))
            case "array", list() | tuple():
                items = (_misfit(alternative["items"], item) for item in value)
                problems.append(next((f"[…]{problem}" for problem in items if problem), None))
            case _ if _takes_scalar(alternative, value):
                return None
    return None if None in problems else next(iter(problems), " has another type")


def _object_misfit(form: dict[str, Any], value: Mapping[str, Any]) -> str | None:
    fields = form["fields"]
    if CLASS in value:  # has the names of the fields instead of their aliases
        value = {form.get("aliases", {}).get(key, key): part for key, part in value.items() if key != CLASS}
    for key, part in value.items():
        if key not in fields and "rest" not in form:
            return f".{key[:_MAX_KEY_CHARS]} is unknown"
        if problem := _misfit(fields[key] if key in fields else form["rest"], part):
            return f".{key}{problem}" if key in fields else f"[…]{problem}"
    return next(
        (f".{keys[0]} is missing" for keys in form["required"] if value.keys().isdisjoint(keys)), None
    )


def _takes_scalar(alternative: dict[str, Any], value: Any) -> bool:
    match alternative["type"]:
        case "null":
            return value is None
        case "choice":
            return value in alternative["values"]
        case "text":
            return isinstance(value, str)
        case "number" if isinstance(value, str):
            return "{{" in value or _is_number(value)  # a template variable may become one
        case "number" | "scalar":
            return isinstance(value, str | int | float)
    return False


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _covers(form: Form, other: Form) -> bool:
    if form is None or other is None:
        return form is None
    return all(any(_covers_alternative(own, alternative) for own in form) for alternative in other)


def _covers_alternative(own: dict[str, Any], other: dict[str, Any]) -> bool:
    match own["type"], other["type"]:
        case "array", "array":
            return _covers(own["items"], other["items"])
        case "object", "object":
            rest = own.get("rest", [])
            return (
                all(_covers(own["fields"].get(key, rest), form) for key, form in other["fields"].items())
                and _covers(rest, other.get("rest", []))
                and all(any({*old} <= {*keys} for old in other["required"]) for keys in own["required"])
            )
        case _, "choice":
            return all(_takes_scalar(own, value) for value in other["values"])
    return own["type"] == other["type"] or (own["type"] == "scalar" and other["type"] in ("text", "number"))
