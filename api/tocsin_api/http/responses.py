"""Responses of handlers, and problem documents (RFC 9457 with `code`, `errors` and `fix`)."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import date, datetime
from functools import cache
from typing import Any
from uuid import UUID

from pydantic import BaseModel
from starlette.requests import Request
from starlette.responses import Response

from tocsin.errors import (
    ConflictError,
    InvalidError,
    JsonError,
    NotFoundError,
    Problem,
    StaleVersionError,
    TocsinError,
)
from tocsin.model.responses import ErrorOut, Out
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.problem_types import TYPES

_NOT_FOUND_FIXES = {
    "run_id": "check the run's ID; GET /jobs/{job}/runs lists the runs of a job",
    "worker_id": "check the worker's ID; GET /workers lists the workers",
    "workflow_id": "check the workflow's ID; GET /workflows lists the workflows",
    "secret_name": "check the secret's name; GET /secrets lists the secrets",
    "token_id": "check the token's ID; GET /tokens lists the tokens",
    "backfill_id": "check the backfill's ID; GET /backfills lists the backfills",
    "release_name": "check the release's name; GET /releases lists the releases",
    "message_id": "check the message's ID; GET /dead-messages lists the messages",
}
_log = logging.getLogger("tocsin.api")

JSON = "application/json"
PROBLEM_JSON = "application/problem+json"
Json = dict[str, Any]  # object of a response, which may still hold times, UUIDs and Problems


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiResponse:
    """Response of a handler. `final` is False if a long poll or a stream should call the handler again."""

    status: int = 200
    body: bytes = b""
    media_type: str = JSON
    headers: Mapping[str, str] = field(default_factory=dict)
    final: bool = True
    position: str = ""  # position from which a stream continues
    awaited: AwaitedEvent | None = None  # event that a long poll waits for; None: poll at intervals
    has_more: bool = False  # a stream continues without waiting


class ProblemOut(Out):
    """Problem document (RFC 9457)."""

    type: str
    title: str
    status: int
    detail: str
    instance: str
    code: str
    fix: str
    errors: list[ErrorOut] | None = None


class ApiError(TocsinError):
    """Problem detected by the API itself; `code` is one of TYPES."""

    def __init__(
        self, code: str, detail: str, *, fix: str | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(detail)
        self.code = code
        self.fix = fix
        self.headers = dict(headers or {})


class UnknownKeyError(ApiError):
    """Unknown signing key of a provider's token. After `renew` the request can be tried again."""

    def __init__(self, issuer: str, renew: Callable[[], Awaitable[None]]) -> None:
        super().__init__(
            "unauthenticated",
            f"the token is signed with a key that {issuer} does not have",
            fix="log in again with the provider",
            headers={"www-authenticate": 'Bearer realm="tocsin"'},
        )
        self.renew = renew


def format_instant(when: datetime) -> str:
    """Format a time in UTC as RFC 3339 with microseconds and `Z`."""
    return when.isoformat(timespec="microseconds")[:26] + "Z"


def serialize(model: type[BaseModel], source: object = None, /, **values: Any) -> Json:
    """Return the JSON object of a response model, with the model's names and order.

    A required field that is not among the `values` is read from the attribute of `source` with its name; an optional
    one is left out. Nothing is validated, since a value that another release has stored must not fail a whole list.
    """
    result = {}
    for name, alias, is_required in _fields(model):
        if name in values:
            result[alias] = values.pop(name)
        elif is_required:
            result[alias] = getattr(source, name)
    if values:
        raise TypeError(f"{model.__name__} has no field {', '.join(values)}")
    return result


@cache
def _fields(model: type[BaseModel]) -> list[tuple[str, str, bool]]:
    return [(name, info.alias or name, info.is_required()) for name, info in model.model_fields.items()]


def _json_value(value: datetime | date | UUID | Problem) -> object:
    if isinstance(value, datetime):
        return format_instant(value)
    if isinstance(value, date | UUID):
        return str(value)
    return value.as_dict()


_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_json_value)


def encode(value: Any) -> bytes:
    """Encode a value as compact JSON."""
    return _ENCODER.encode(value).encode()


def as_json(value: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> ApiResponse:
    """Return a response with a JSON body."""
    return ApiResponse(status=status, body=encode(value), headers=headers or {})


def invalid(pointer: str, code: str, detail: str, fix: str) -> InvalidError:
    """Return the error for one invalid field."""
    return InvalidError([Problem(pointer=pointer, code=code, detail=detail, fix=fix)])


def etag(version: int) -> str:
    """Return the strong entity tag of a job's version."""
    return f'"{version}"'


def problem(error: Exception, request_id: str) -> ApiResponse:
    """Return the problem document of an error; unexpected errors become `internal`, without details."""
    if not isinstance(error, TocsinError) or error.code not in TYPES:
        return _problem_response("internal", "The request failed because of an internal error.", request_id)
    if isinstance(error, InvalidError):
        count = len(error.problems)
        detail = f"{count} invalid field{'' if count == 1 else 's'}."
        fix = error.problems[0].fix if count == 1 else None
        return _problem_response("validation", detail, request_id, fix=fix, errors=error.problems)
    headers = error.headers if isinstance(error, ApiError) else {}
    if isinstance(error, StaleVersionError):
        headers = {"etag": etag(error.current)}
    fix = error.fix if isinstance(error, ApiError | ConflictError | JsonError) else None
    return _problem_response(error.code, str(error), request_id, fix=fix, headers=headers)


def _problem_response(
    code: str,
    detail: str,
    request_id: str,
    *,
    fix: str | None = None,
    headers: Mapping[str, str] | None = None,
    **fields: Any,
) -> ApiResponse:
    kind = TYPES[code]
    body = serialize(
        ProblemOut,
        kind,
        type=f"/problems/{code}",
        detail=detail,
        instance=f"/requests/{request_id}",
        fix=fix or kind.fix,
        **fields,
    )
    headers = dict(headers or {})
    if kind.retry_after is not None:
        headers["retry-after"] = str(kind.retry_after)
    return ApiResponse(status=kind.status, body=encode(body), media_type=PROBLEM_JSON, headers=headers)


def problem_of(error: Exception, request: Request) -> ApiResponse:
    """Return the response to an error, and log unexpected errors."""
    request_id = request.scope.get("tocsin.request_id", "unknown")
    if isinstance(error, NotFoundError):
        fix = next((fix for name, fix in _NOT_FOUND_FIXES.items() if name in request.path_params), None)
        error = error if fix is None else ApiError("not_found", str(error), fix=fix)
    return logged_problem(error, request_id)


def logged_problem(error: Exception, request_id: str) -> ApiResponse:
    """Return the problem document of an error, and log it if it is unexpected."""
    if not isinstance(error, TocsinError):
        _log.exception("request_failed request_id=%s", request_id, exc_info=error)
    return problem(error, request_id)


def respond(response: ApiResponse) -> Response:
    """Convert a handler's response to Starlette's."""
    media_type = response.media_type if response.body else None
    return Response(
        response.body, status_code=response.status, headers=dict(response.headers), media_type=media_type
    )
