"""Description of a function's parameters from pydantic's schemas; `tocsin.model.parameters` has the format.

A part that a validator receives before pydantic does takes any value: such a validator can convert old arguments. So
does a part that is nested too deeply or in itself.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any

from tocsin.model.parameters import Form, Parameters
from tocsin.workflows.values.declared import declared_by
from tocsin.workflows.values.plain_json import objects_in
from tocsin.workflows.values.signatures import signature_of

MAX_RECORDS = 200  # described for one parameter; the outer ones have precedence
_MAX_DEPTH = 8
_WRAPPERS = ("default", "function-after", "definitions", "custom-error")
_SCALARS = ("bool", "bytes", "date", "time", "datetime", "timedelta", "uuid", "url")
_KINDS = inspect.Parameter


def parameters_of(function: Callable[..., Any]) -> Parameters:
    """Return the parameters of a function."""
    signature = signature_of(function)
    positions = []
    has_var_args = False
    named: dict[str, Any] = {"type": "object", "fields": {}, "required": []}
    for name, parameter in signature.parameters.parameters.items():
        form = _form_of(signature.resolved.get(name, Any))
        if parameter.kind is _KINDS.VAR_POSITIONAL:
            has_var_args = True
        elif parameter.kind is _KINDS.VAR_KEYWORD:
            named["rest"] = form
        else:
            named["fields"][name] = form
            named["required"] += [[name]] if parameter.default is parameter.empty else []
            positions += [] if parameter.kind is _KINDS.KEYWORD_ONLY else [name]
    return Parameters(positions, named, has_var_args)


def _form_of(annotation: Any) -> Form:
    """Return the deepest form that has at most MAX_RECORDS."""
    for depth in range(_MAX_DEPTH, 0, -1):
        try:
            return _Describer(depth).describe(annotation, ())
        except OverflowError:
            continue
    return None


class _Describer:
    """Describer of one annotation. `path` has the classes around a part."""

    def __init__(self, depth: int) -> None:
        self._depth = depth
        self._records = 0
        self._references: dict[str, Mapping[str, Any]] = {}

    def describe(self, annotation: Any, path: tuple[Any, ...]) -> Form:
        """Return the form of an annotation. Raises OverflowError."""
        try:
            schema = declared_by(annotation).adapter.core_schema
            parts = [part for part in objects_in(schema) if isinstance(part, dict)]
            self._references |= {part["ref"]: part for part in parts if isinstance(part.get("ref"), str)}
            return self._form(schema, path)
        except (
            TypeError,
            NameError,
            RuntimeError,
        ):  # pydantic cannot read the class, which its workflow reports
            return None

    def _form(self, schema: Mapping[str, Any], path: tuple[Any, ...]) -> Form:
        match kind := schema["type"]:
            case "definition-ref":
                reference = schema["schema_ref"]
                return (
                    None if reference in path else self._form(self._references[reference], (*path, reference))
                )
            case "model" | "dataclass" | "typed-dict":
                return self._record(schema, path)
            case "nullable":
                return self._union([{"type": "none"}, schema["schema"]], path)
            case "union":
                return self._union((c[0] if isinstance(c, tuple) else c for c in schema["choices"]), path)
            case "tagged-union":
                return self._union(schema["choices"].values(), path)
            case "list" | "set" | "frozenset" | "tuple":
                items = schema.get("items_schema", {"type": "any"})
                return [{"type": "array", "items": self._union(items if kind == "tuple" else [items], path)}]
            case "dict":
                values = self._form(schema.get("values_schema", {"type": "any"}), path)
                return [{"type": "object", "fields": {}, "required": [], "rest": values}]
            case _ if kind in _WRAPPERS:
                return self._form(schema["schema"], path)
        return _scalar_form(schema, is_in_record=any(isinstance(part, type) for part in path))

    def _union(self, schemas: Iterable[Mapping[str, Any]], path: tuple[Any, ...]) -> Form:
        forms = [self._form(schema, path) for schema in schemas]
        return None if None in forms else [alternative for form in forms for alternative in form or ()]

    def _record(self, schema: Mapping[str, Any], path: tuple[Any, ...]) -> Form:
        cls = schema.get("cls", dict)
        if (
            cls in path
            or sum(isinstance(part, type) for part in path) >= self._depth
            or schema.get("custom_init")
        ):
            return None
        self._records += 1
        if self._records > MAX_RECORDS:
            raise OverflowError
        content = schema.get("schema", schema)
        if schema.get("root_model"):
            return self._form(content, (*path, cls))
        while content["type"] == "function-after":
            content = content["schema"]
        if "fields" not in content:
            return None
        form = [self._object(content, schema.get("config", {}), (*path, cls))]
        for subclass in () if schema["type"] == "typed-dict" else cls.__subclasses__():
            form += [
                alternative | {"isSubclass": True} for alternative in self.describe(subclass, path) or ()
            ]
        return form

    def _object(
        self, content: Mapping[str, Any], config: Mapping[str, Any], path: tuple[Any, ...]
    ) -> dict[str, Any]:
        fields = content["fields"]
        computed = (
            field.get("alias") or field["property_name"] for field in content.get("computed_fields", ())
        )
        form: dict[str, Any] = {"type": "object", "fields": dict.fromkeys(computed), "required": []}
        for name, field in fields.items() if isinstance(fields, dict) else ((f["name"], f) for f in fields):
            alias = field.get("validation_alias") or name
            routes = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
            routes = [*routes, [name]] if config.get("validate_by_name") and [name] not in routes else routes
            field_form = self._form(field["schema"], path)
            form["fields"] |= {key: None if nested else field_form for key, *nested in routes}
            if [name] not in routes:
                form.setdefault("aliases", {})[name] = routes[0][0]
            if (
                field["schema"]["type"] != "default"
                and field.get("required", True)
                and field.get("init", True)
            ):
                form["required"].append([key for key, *_ in routes])
        # An explicit `extra="ignore"` states that the class drops keys on purpose.
        return form | {"rest": None} if config.get("extra_fields_behavior") in ("allow", "ignore") else form


def _scalar_form(schema: Mapping[str, Any], *, is_in_record: bool) -> Form:
    """Return the form of a schema without parts. Outside of records a `str` accepts a number; see `Declared`."""
    match kind := schema["type"]:
        case "none":
            return [{"type": "null"}]
        case "int" | "float" | "decimal":
            return [{"type": "number"}]
        case "str":
            return [{"type": "text" if is_in_record else "scalar"}]
        case "literal" | "enum" if "missing" not in schema:
            members = schema["expected"] if kind == "literal" else schema["members"]
            values = [member.value if isinstance(member, Enum) else member for member in members]
            is_json = all(value is None or isinstance(value, str | int) for value in values)
            return [{"type": "choice", "values": values}] if is_json else None
    return [{"type": "scalar"}] if kind in _SCALARS else None
