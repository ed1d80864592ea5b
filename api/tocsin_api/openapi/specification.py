"""OpenAPI 3.1 document, generated from the table of operations and the pydantic models.

`docs/reference/openapi.json` is a copy of this document; a test compares them.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from pydantic.alias_generators import to_camel
from pydantic.json_schema import JsonSchemaMode, models_json_schema

from tocsin import __version__
from tocsin.model.access import Scope
from tocsin_api.http.request import PATCH, Operation
from tocsin_api.http.responses import ProblemOut
from tocsin_api.http.streams import EVENTS, NDJSON
from tocsin_api.operations import OPERATIONS
from tocsin_api.problem_types import TYPES
from tocsin_api.routes.callbacks import TOKEN_HEADER

REF = "#/components/schemas/{model}"
_ALWAYS = ("invalid_json", "shard_unavailable", "overloaded", "internal")
_BODY = ("invalid_json", "payload_too_large", "unsupported_media_type", "validation")
_DESCRIPTION = (
    "Jobs, runs, workflows and the state of the cluster. The same paths are also served without the prefix. "
    "Errors are problem documents (RFC 9457) with a `fix`."
)
_PATCH_SCHEMA = {
    "title": "JobPatch",
    "type": "object",
    "description": "Merge patch (RFC 7396) of the job document.",
}
_Key = tuple[Any, JsonSchemaMode]  # a model, and whether it describes requests or responses


def document() -> dict[str, Any]:
    """Return the whole document, ready for JSON."""
    refs, components = _schemas()
    paths: dict[str, dict[str, Any]] = defaultdict(dict)
    for operation in OPERATIONS:
        path = operation.path
        for name in operation.parameters:
            path = path.replace(f"{{{name}}}", f"{{{to_camel(name)}}}")
        paths[path][operation.method.lower()] = _operation(operation, refs)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "tocsin",
            "version": __version__,
            "description": _DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/v1"}],
        "tags": [
            {"name": name}
            for name in (
                "jobs",
                "runs",
                "workflows",
                "dead letters",
                "delayed tasks",
                "secrets",
                "schedules",
                "access",
                "server",
            )
        ],
        "paths": dict(paths),
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "bearerFormat": "tcn_…"}},
        },
    }


def _schemas() -> tuple[dict[_Key, Any], dict[str, Any]]:
    models: list[_Key] = [(ProblemOut, "serialization")]
    for operation in OPERATIONS:
        models += [key for key in _models(operation) if key not in models]
    refs, definitions = models_json_schema(models, ref_template=REF)
    schemas: dict[str, Any] = definitions["$defs"]
    for name, schema in schemas.items():
        # Client generators name classes after the title, and drop all but the first class of a name.
        schema["title"] = name.replace("-", "")
    schemas[_PATCH_SCHEMA["title"]] = _PATCH_SCHEMA
    return dict(refs), schemas


def _models(operation: Operation) -> list[_Key]:
    models: list[_Key] = []
    if isinstance(operation.request, type):
        models.append((operation.request, "validation"))
    if operation.response is not None:
        models.append((operation.response, "serialization"))
    return models


def _operation(operation: Operation, refs: dict[_Key, Any]) -> dict[str, Any]:
    result: dict[str, Any] = {
        "operationId": operation.name,
        "summary": operation.summary,
        "tags": [operation.tag],
        "parameters": _parameters(operation),
        "responses": _responses(operation, refs),
        "security": [] if operation.scope is Scope.PUBLIC else [{"token": []}, {}],
    }
    if operation.request == PATCH:
        schema = {"$ref": REF.format(model=_PATCH_SCHEMA["title"])}
        media_types = ("application/merge-patch+json", "application/json")
        result["requestBody"] = {
            "required": True,
            "content": {media_type: {"schema": schema} for media_type in media_types},
        }
    elif isinstance(operation.request, type):
        required = any(field.is_required() for field in operation.request.model_fields.values())
        schema = refs[operation.request, "validation"]
        result["requestBody"] = {"required": required, "content": {"application/json": {"schema": schema}}}
    return result


def _parameters(operation: Operation) -> list[dict[str, Any]]:
    descriptions = {
        "job_id": "ID of a job, or `name:` and its name.",
        "run_id": "ID of a run.",
        "token_id": "ID of a token.",
        "workflow_id": "ID of a workflow (selects its newest run) or of a run. Child workflow: `order-7%2F3`.",
        "answer_id": "`answerId` that the query or the update returned.",
        "secret_name": "Name of a secret.",
        "message_id": "ID of a message.",
        "backfill_id": "ID of a backfill.",
        "release_name": "Name of a release, as in TOCSIN_RELEASE.",
        "worker_id": "ID of a worker.",
        "code": "Code of a problem type.",
    }
    parameters = [
        _parameter("path", to_camel(name), {"type": "string"}, descriptions[name], required=True)
        for name in operation.parameters
    ]
    if operation.query is not None:
        schema = operation.query.model_json_schema(mode="validation")
        for name, field in schema["properties"].items():
            value_schema = _inline(
                {k: v for k, v in field.items() if k != "description"}, schema.get("$defs", {})
            )
            parameters.append(_parameter("query", name, value_schema, field.get("description", "")))
    if operation.idempotent:
        parameters.append(
            _parameter(
                "header",
                "Idempotency-Key",
                {"type": "string", "maxLength": 255},
                "Requests with the same key take effect only once within 24 hours.",
            )
        )
    if operation.token:
        description = "Callback token that the target received with the attempt's call."
        parameters.append(_parameter("header", TOKEN_HEADER, {"type": "string"}, description, required=True))
    if operation.conditional:
        parameters.append(
            _parameter(
                "header", "If-Match", {"type": "string"}, 'Change the job only if it has this version: `"7"`.'
            )
        )
    return parameters


def _parameter(
    location: str, name: str, schema: dict[str, Any], description: str, *, required: bool = False
) -> dict[str, Any]:
    return {"name": name, "in": location, "required": required, "description": description, "schema": schema}


def _inline(value: Any, definitions: dict[str, Any]) -> Any:
    """Replace references with the definitions that they name, since a parameter's schema has none of its own."""
    if isinstance(value, dict):
        if "$ref" in value:
            return _inline(definitions[value["$ref"].rpartition("/")[2]], definitions)
        return {key: _inline(item, definitions) for key, item in value.items()}
    return [_inline(item, definitions) for item in value] if isinstance(value, list) else value


def _responses(operation: Operation, refs: dict[_Key, Any]) -> dict[str, Any]:
    success: dict[str, Any] = {"description": operation.summary}
    if operation.response is not None:
        schema = refs[operation.response, "serialization"]
        success["content"] = {"application/json": {"schema": schema}}
    if operation.streams:
        success["content"] = {EVENTS: {}, NDJSON: {"schema": {"type": "string"}}}
    headers = ("Request-Id", *operation.headers)
    success["headers"] = {name: {"schema": {"type": "string"}} for name in headers}
    responses = {str(operation.status): success}
    if operation.alternate_status is not None:
        responses[str(operation.alternate_status)] = {
            **success,
            "description": "The same response, but nothing was written.",
        }
    codes = set(operation.problems) | set(_ALWAYS) | {"validation"}
    if operation.request is not None:
        codes |= set(_BODY)
    if operation.parameters:
        codes.add("not_found")  # also for values that are not valid IDs
    if operation.scope is not Scope.PUBLIC:
        codes |= {"unauthenticated", "forbidden"}
    by_status: dict[int, list[str]] = defaultdict(list)
    for code, kind in TYPES.items():
        if code in codes:
            by_status[kind.status].append(code)
    problem = {"application/problem+json": {"schema": refs[ProblemOut, "serialization"]}}
    for status, status_codes in sorted(by_status.items()):
        description = "; ".join(f"`{code}`: {TYPES[code].title}" for code in status_codes)
        responses.setdefault(str(status), {"description": description, "content": problem})
    return responses
