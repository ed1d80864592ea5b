"""A new field of a job or a new writing operation needs a decision: do the random sequences generate it?"""

from pathlib import Path
from typing import Any

from tests.e2e.combined import alphabet
from tocsin.model.job import JobDocument
from tocsin_api.operations import OPERATIONS

SCHEMA = JobDocument.model_json_schema(by_alias=True)
EXPLAINED = " ".join([*alphabet.WITHOUT_EFFECT.values(), *alphabet.TESTED_ELSEWHERE.values()]).split()
LISTED = [*alphabet.GENERATED_FIELDS, *alphabet.GENERATED_OPERATIONS, *EXPLAINED]


def fields_of(schema: Any, path: tuple[str, ...] = ()) -> set[str]:
    """Return the paths of the values in a JSON schema that have no fields of their own."""
    if "$ref" in schema:
        schema = SCHEMA["$defs"][schema["$ref"].rpartition("/")[2]]
    fields: set[str] = set()
    for choice in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        fields |= fields_of(choice, path)
    for name, inner in schema.get("properties", {}).items():
        fields |= fields_of(inner, (*path, name)) or {".".join((*path, name))}
    return fields


def entry_of(field: str) -> str:
    """Return the longest entry that covers a field, or the field."""
    return max((entry for entry in LISTED if f"{field}.".startswith(f"{entry}.")), key=len, default=field)


def test_every_field_and_writing_operation_is_listed_once() -> None:
    operations = {operation.name for operation in OPERATIONS if operation.method != "GET"}

    assert sorted(operations | set(map(entry_of, fields_of(SCHEMA)))) == sorted(LISTED)


def test_named_tests_exist() -> None:
    root = Path(__file__).parents[2]

    assert [path for path in alphabet.TESTED_ELSEWHERE if not (root / path).exists()] == []
