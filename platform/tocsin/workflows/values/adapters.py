"""Adapters of pydantic that read a value whole.

Unlike pydantic's own, they keep the undeclared keys of a TypedDict, read an `Iterable` immediately, and know
subclasses of `str`, `int` and `float`. A model keeps its own validator.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pydantic import ConfigDict, PydanticSchemaGenerationError, PydanticUserError, TypeAdapter
from pydantic_core import SchemaSerializer, SchemaValidator, core_schema

from tocsin.workflows.history.rules import Rules
from tocsin.workflows.values.replacements import ChosenDict, Items

Schema = dict[str, Any]
_BASES = (str, int, float)
# Schemas that have their own way from JSON to an instance.
_SELF_CONTAINED = ("model", "json-or-python", "lax-or-strict", "chain", "function-before", "function-wrap")
_NOT_SCHEMAS = ("metadata", "default", "expected", "members", "custom_error_context", "serialization")


def adapter_for(annotation: Any, rules: Rules) -> TypeAdapter[Any]:
    """Return the adapter of an annotation. Raises PydanticUserError if no value of it can be read."""
    try:
        adapter, config = _own_adapter(annotation)
    except PydanticSchemaGenerationError:
        if not rules.reads_own_types or (extended := _with_scalar_subclasses(annotation)) is None:
            raise
        adapter, config = extended, core_schema.CoreConfig()
    if rules.keeps_undeclared_keys and (adapter.pydantic_complete or adapter.rebuild(raise_errors=False)):
        schema = _copied(adapter.core_schema)
        if _keep_whole_values(schema):
            adapter.core_schema, adapter.validator = schema, SchemaValidator(schema, config)
    return adapter


def has_own_serializer(schema: Any) -> bool:
    """Return whether a schema has a serializer of the application outside of its models, which apply theirs."""
    functions = (part.get("serialization", {}).get("function") for part in _parts(schema, ("model",)))
    modules = (getattr(function, "__module__", None) or "" for function in functions if function)
    return any(module.partition(".")[0] not in ("pydantic", "pydantic_core") for module in modules)


def _own_adapter(annotation: Any) -> tuple[TypeAdapter[Any], core_schema.CoreConfig]:
    """Return pydantic's adapter. It accepts a number as a text, since the command line sends `7` as a number."""
    try:
        adapter = TypeAdapter(annotation, config=ConfigDict(coerce_numbers_to_str=True))
    except PydanticUserError:  # models have their own configuration
        return TypeAdapter(annotation), core_schema.CoreConfig()
    return adapter, core_schema.CoreConfig(coerce_numbers_to_str=True)


def _with_scalar_subclasses(annotation: Any) -> TypeAdapter[Any] | None:
    """Return an adapter if all classes that pydantic does not know are subclasses of `str`, `int` or `float`."""
    # In a list, because a dataclass or a TypedDict takes no configuration itself.
    adapter: TypeAdapter[Any] = TypeAdapter(list[annotation], config=ConfigDict(arbitrary_types_allowed=True))
    schema: Any = _copied(adapter.core_schema)
    if schema["type"] == "definitions":
        schema["schema"] = schema["schema"]["items_schema"]
    else:
        schema = schema["items_schema"]
    for part in [part for part in _parts(schema, _SELF_CONTAINED) if part.get("type") == "is-instance"]:
        cls = part["cls"]
        if (base := next((base for base in _BASES if issubclass(cls, base)), None)) is None:
            return None
        part.clear()
        part.update(core_schema.no_info_after_validator_function(cls, {"type": base.__name__}))
    adapter.core_schema = schema
    adapter.validator, adapter.serializer = SchemaValidator(schema), SchemaSerializer(schema)
    return adapter


def _keep_whole_values(schema: Schema) -> bool:
    """Change the parts of a schema that would lose something; return whether there are any."""
    parts = list(_parts(schema, ("model",)))
    types = {part["type"] for part in parts}
    for part in parts:
        if part["type"] == "typed-dict" and _drops_keys(part):
            part["extra_behavior"] = "allow"
        elif part["type"] == "union" and "typed-dict" in types and types & {"model", "dataclass"}:
            part["choices"].append(core_schema.is_instance_schema(ChosenDict))
        elif part["type"] == "generator":
            items = {**part, "type": "list"}
            reference = {"ref": items.pop("ref")} if "ref" in items else {}
            part.clear()
            part.update(core_schema.no_info_after_validator_function(Items, items, **reference))
    return bool(types & {"typed-dict", "generator"})


def _drops_keys(typed_dict: Schema) -> bool:
    configured = typed_dict.get("config", {}).get("extra_fields_behavior")
    return (typed_dict.get("extra_behavior") or configured or "ignore") == "ignore"


def _parts(node: Any, closed: tuple[str, ...] = ()) -> Iterator[Schema]:
    """Yield a schema and those in it, but enter none of the `closed` types."""
    if isinstance(node, list | tuple):
        for item in node:
            yield from _parts(item, closed)
    elif isinstance(node, dict):
        if is_schema := isinstance(node.get("type"), str):  # and not the fields of a class by their names
            yield node
        if not (is_schema and node["type"] in closed):
            yield from _parts(
                [part for key, part in node.items() if not (is_schema and key in _NOT_SCHEMAS)], closed
            )


def _copied(node: Any) -> Any:
    """Return a schema that can be changed, although pydantic shares its parts with the schemas of models."""
    if type(node) in (list, tuple):
        return type(node)(map(_copied, node))
    return {key: _copied(part) for key, part in node.items()} if type(node) is dict else node
