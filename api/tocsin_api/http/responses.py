"""Responses of handlers, and problem documents (RFC 9457 with `code`, `errors` and `fix`)."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from tocsin.errors import ConflictError, InvalidError, NotFoundError, Problem, StaleVersionError, TocsinError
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
    "message_id": "check the message's ID; GET /dead-messages lists the messages",
}
_log = logging.getLogger("tocsin.api")

JSON = "application/json"
PROBLEM_JSON = "application/problem+json"


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiResponse:
    """Response of a handler. `final` is False if a long poll or a stream should call the handler again."""

    status: int = 200
    body: bytes = b""
    media_type: str = JSON
    headers: Mapping[str, str] = field(default_factory=dict)
    final: bool = True
    position: str = ""  # position from which a stream continues
    awaited: AwaitedEvent | None = (
        None  # event that a long poll waits for; None: call the handler at intervals
    )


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


def instant(when: datetime | None) -> str | None:
    """Format a time as RFC 3339 in UTC with microseconds and `Z`."""
    return None if when is None else when.strftime("%Y-%m-%dT%H:%M:%S.%fZ").zfill(27)


def encode(value: Any) -> bytes:
    """Encode a value as compact JSON."""
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def as_json(value: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> ApiResponse:
    """Return an answer with a JSON body."""
    return ApiResponse(status=status, body=encode(value), headers=headers or {})


def etag(version: int) -> str:
    """Return the strong entity tag of a job's version."""
    return f'"{version}"'


def problem(error: Exception, request_id: str) -> ApiResponse:
    """Return the problem document of an error; unexpected errors become `internal`, without details."""
    if not isinstance(error, TocsinError) or error.code not in TYPES:
        return _answer("internal", "The request failed because of an internal error.", request_id)
    if isinstance(error, InvalidError):
        count = len(error.problems)
        detail = f"{count} invalid field{'' if count == 1 else 's'}."
        fix = error.problems[0].fix if count == 1 else None
        return _answer("validation", detail, request_id, fix=fix, errors=error.problems)
    headers = error.headers if isinstance(error, ApiError) else {}
    if isinstance(error, StaleVersionError):
        headers = {"etag": etag(error.current)}
    fix = error.fix if isinstance(error, ApiError | ConflictError) else None
    return _answer(error.code, str(error), request_id, fix=fix, headers=headers)


def _answer(
    code: str,
    detail: str,
    request_id: str,
    *,
    fix: str | None = None,
    errors: list[Problem] | None = None,
    headers: Mapping[str, str] | None = None,
) -> ApiResponse:
    kind = TYPES[code]
    body: dict[str, Any] = {
        "type": f"/problems/{code}",
        "title": kind.title,
        "status": kind.status,
        "detail": detail,
        "instance": f"/requests/{request_id}",
        "code": code,
        "fix": fix or kind.fix,
    }
    if errors:
        body["errors"] = [e.as_dict() for e in errors]
    sent = dict(headers or {})
    if kind.retry_after is not None:
        sent["retry-after"] = str(kind.retry_after)
    return ApiResponse(status=kind.status, body=encode(body), media_type=PROBLEM_JSON, headers=sent)


def problem_of(error: Exception, request: Request) -> ApiResponse:
    """Return the answer to an error, and log unexpected errors."""
    request_id = request.scope.get("tocsin.request_id", "unknown")
    if isinstance(error, NotFoundError):
        fix = next((fix for name, fix in _NOT_FOUND_FIXES.items() if name in request.path_params), None)
        error = error if fix is None else ApiError("not_found", str(error), fix=fix)
    if not isinstance(error, TocsinError):
        _log.exception("request_failed request_id=%s", request_id, exc_info=error)
    return problem(error, request_id)


def respond(answer: ApiResponse) -> Response:
    """Return the Starlette response of an answer."""
    media_type = answer.media_type if answer.body else None
    return Response(
        answer.body, status_code=answer.status, headers=dict(answer.headers), media_type=media_type
    )
