"""Reading of request bodies within their limits.

An operation that carries values accepts more than `body_limit`, but only from a caller with a valid token. As
objects, such a body takes many times its size, so few of them are handled at the same time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from starlette.requests import Request

from tocsin.errors import ShardUnavailableError
from tocsin_api.http.responses import ApiError

LARGE_REQUESTS = 2
WAITING_LARGE_REQUESTS = 64


async def read_body(
    request: Request, usual_limit: int, limit: int, admit: Callable[[], Awaitable[None]]
) -> bytes:
    """Read the whole body, and more than `usual_limit` only after `admit` has returned.

    Raises ApiError `payload_too_large`, with or without a Content-Length header, and the errors of `admit`.
    """
    header = request.headers.get("content-length", "")
    declared = int(header) if header.isdecimal() else 0
    size = 0
    chunks = list[bytes]()
    stream = request.stream()
    is_admitted = False
    while max(declared, size) <= limit:
        if max(declared, size) > usual_limit and not is_admitted:
            try:
                await admit()
            except (ApiError, ShardUnavailableError) as error:
                if isinstance(error, ApiError) and error.code != "overloaded":
                    error.headers = {**error.headers, "connection": "close"}
                    raise
                # A sender that is cut off would take its body for too large, and would not repeat the request.
                while size <= limit and (chunk := await anext(stream, None)) is not None:
                    size += len(chunk)
                raise
            is_admitted = True
        if (chunk := await anext(stream, None)) is None:
            return b"".join(chunks)
        size += len(chunk)
        chunks.append(chunk)
    remedy = (
        "store the data elsewhere and pass its key"
        if limit > usual_limit
        else "ask an operator to raise TOCSIN_BODY_LIMIT"
    )
    raise ApiError(
        "payload_too_large",
        f"the body is larger than {limit} bytes",
        fix=f"send a body of at most {limit} bytes, or {remedy}",
        headers={"connection": "close"},
    )
