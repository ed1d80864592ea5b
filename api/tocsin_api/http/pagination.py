"""Pagination: responses with cursors, and filters that several lists share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Annotated, Any
from urllib.parse import urlencode
from uuid import UUID

from pydantic import AfterValidator, BaseModel, Field

from tocsin.clock import from_micros, to_micros
from tocsin.ids import RunKey, parse_run_id
from tocsin.store.jobs import cursors
from tocsin.store.shards.merged_lists import MissingShard
from tocsin_api.http.query import Digits, Query
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, Json, as_json, invalid, serialize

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


class Pager:
    """Page of a list that a request asks for. Its cursors are valid only for the same list and filters."""

    def __init__(self, call: Call, list_name: str) -> None:
        query: Any = call.query
        self._call = call
        self._cursor = query.cursor
        self._filters = query.model_dump(mode="json", exclude={"limit", "cursor", "partial"}) | {
            "list": list_name
        }
        self.limit: int = query.limit
        self.size = self.limit + 1  # rows to read: the extra one shows that there is a next page

    def position(self, *types: type) -> Any:
        """Return the key in the cursor, as a tuple if it has several `types`; None on the first page."""
        if self._cursor is None:
            return None
        parts = cursors.decode(self._cursor, self._filters).split(".", len(types) - 1)
        parts.append("0")  # the last part is missing in the previous release's cursors of workflows
        try:
            key = tuple(
                _parse_part(kind, text) for kind, text in zip(types, parts[: len(types)], strict=True)
            )
        except ValueError, OverflowError:
            raise ApiError("bad_cursor", "this is not a valid cursor") from None
        return key if len(key) > 1 else key[0]

    def respond[T](
        self,
        model: type[BaseModel],
        rows: Sequence[T],
        view: Callable[[T], Json],
        key: Callable[[T], object],
        **fields: Any,
    ) -> ApiResponse:
        """Return the page with the link to the next one. `key` returns the position of a row."""
        call = self._call
        cursor = None
        headers = {}
        if len(rows) > self.limit:
            cursor = cursors.encode(_key_text(key(rows[self.limit - 1])), self._filters)
            query = urlencode([*(pair for pair in call.url_query if pair[0] != "cursor"), ("cursor", cursor)])
            headers["link"] = f'<{call.version_path}{call.url_path}?{query}>; rel="next"'
        items = [view(row) for row in rows[: self.limit]]
        return as_json(serialize(model, items=items, next_cursor=cursor, **fields), headers=headers)


def _key_text(key: object) -> str:
    if type(key) is tuple:
        return ".".join(map(_key_text, key))
    if isinstance(key, datetime):
        return str(to_micros(key))
    return key.hex if isinstance(key, UUID) else str(key)


def _parse_part(kind: type, text: str) -> Any:
    if kind is datetime:
        return from_micros(int(text))
    value = parse_run_id(text) if kind is RunKey else kind(text)
    if value is None:
        raise ValueError(text)
    return value


def paginate[T](
    call: Call,
    model: type[BaseModel],
    rows: Iterable[T],
    view: Callable[[T], Json],
    key: Callable[[T], str],
    *,
    descending: bool = False,
) -> ApiResponse:
    """Return a page of a list that is completely in memory, sorted by `key`."""
    pager = Pager(call, call.url_path)
    rows = sorted(rows, key=key, reverse=descending)
    if (last := pager.position(str)) is not None:
        rows = [row for row in rows if (key(row) < last if descending else key(row) > last)]
    return pager.respond(model, rows, view, key)


def check_complete(missing: Sequence[MissingShard], *, partial: bool = False) -> dict[str, Any]:
    """Return the field `incomplete` of a partial list. Without `partial`, raise ApiError for a missing shard."""
    if partial:
        return {"incomplete": {item.shard: item.detail for item in missing}}
    if missing:
        fix = "send the request again after the time in Retry-After, or add partial=true to list the other shards"
        raise ApiError("shard_unavailable", missing[0].detail, fix=fix)
    return {}


def labels_of(pairs: list[str]) -> dict[str, str]:
    """Return the labels of a filter. Raises InvalidError."""
    labels: dict[str, str] = {}
    for pair in pairs:
        name, separator, value = pair.partition("=")
        if not separator or not name or name in labels:
            raise invalid(
                "?label",
                "label_filter",
                f"{pair[:80]!r} is not a valid label filter",
                "write label=key=value, with each key only once",
            )
        labels[name] = value
    return labels


class PageQuery(Query):
    """Pagination of lists that are usually short."""

    limit: Annotated[int, Field(MAX_LIMIT, ge=1, le=MAX_LIMIT, description="Items per page."), Digits]
    cursor: Cursor
