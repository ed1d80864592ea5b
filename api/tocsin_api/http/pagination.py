"""Pagination: responses with cursors, and filters that several lists share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, Any, TypeVar
from urllib.parse import urlencode
from uuid import UUID

from pydantic import AfterValidator, Field

from tocsin.errors import InvalidError, Problem
from tocsin.store.jobs import cursors
from tocsin_api.http.query import Digits, Query
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json

MAX_LIMIT = 1000
Limit = Annotated[
    int,
    AfterValidator(lambda limit: min(limit, MAX_LIMIT)),
    Field(
        50,
        ge=1,
        description=f"Items per page; values above {MAX_LIMIT} are reduced to {MAX_LIMIT}.",
        examples=[50],
    ),
    Digits,
]
Cursor = Annotated[str | None, Field(None, description="`nextCursor` of the previous page.")]

T = TypeVar("T")
PARTIAL = "send the request again after the time in Retry-After, or add partial=true to list the other shards"


def page(
    call: Call, items: list[dict[str, Any]], cursor: str | None, more: dict[str, Any] | None = None
) -> ApiResponse:
    """Return a page with the link to the next one; `more` holds additional fields."""
    headers = {}
    if cursor is not None:
        query = urlencode([*(pair for pair in call.url_query if pair[0] != "cursor"), ("cursor", cursor)])
        headers["link"] = f'<{call.version_path}{call.url_path}?{query}>; rel="next"'
    return as_json({"items": items, "nextCursor": cursor, **(more or {})}, headers=headers)


def paginate(
    call: Call,
    all_items: Iterable[T],
    key: Callable[[T], str],
    view: Callable[[T], dict[str, Any]],
    *,
    descending: bool = False,
) -> ApiResponse:
    """Return a page of a list that is completely in memory, sorted by `key`."""
    query, filters = call.query_as(PageQuery), {"list": call.url_path}
    items = sorted(all_items, key=key, reverse=descending)
    if query.cursor is not None:
        last = cursors.decode(query.cursor, filters)
        items = [item for item in items if (key(item) < last if descending else key(item) > last)]
    more = len(items) > query.limit
    cursor = cursors.encode(key(items[query.limit - 1]), filters) if more else None
    return page(call, [view(item) for item in items[: query.limit]], cursor)


def labels_of(pairs: list[str]) -> dict[str, str]:
    """Return the labels of a filter. Raises InvalidError."""
    labels: dict[str, str] = {}
    for pair in pairs:
        name, separator, value = pair.partition("=")
        if not separator or not name or name in labels:
            raise InvalidError(
                [
                    Problem(
                        pointer="?label",
                        code="label_filter",
                        detail=f"{pair[:80]!r} is not a valid label filter",
                        fix="write label=key=value, with each key only once",
                    )
                ]
            )
        labels[name] = value
    return labels


def uuid_of(text: str) -> UUID:
    """Parse the UUID in a cursor. Raises ApiError."""
    try:
        return UUID(hex=text)
    except ValueError:
        raise ApiError("bad_cursor", "this is not a valid cursor") from None


class PageQuery(Query):
    """Pagination of lists that are usually short."""

    limit: Annotated[int, Field(MAX_LIMIT, ge=1, le=MAX_LIMIT, description="Items per page."), Digits]
    cursor: Cursor
