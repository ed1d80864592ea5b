"""Requests with many items, each of which is handled like a request of its own and gets its own response."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any

from pydantic import BaseModel, Field

from tocsin import json_body
from tocsin.model.duration import Document
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse
from tocsin.model.responses import Out
from tocsin.store.jobs import idempotency
from tocsin_api.http.batching import BATCH
from tocsin_api.http.query import parse_query
from tocsin_api.http.request import REPLAYED, Call, Operation, without_response_fields
from tocsin_api.http.responses import ApiResponse, logged_problem

MAX_ITEMS = 1000


class ItemsBody(Document):
    """Bodies of single requests."""

    items: tuple[Any, ...] = Field(
        min_length=1, max_length=MAX_ITEMS, description="Each is validated on its own."
    )


class ItemOut(Out):
    """Response to one item."""

    status: int = Field(description="Status that the single request would have.")
    replayed: bool = Field(description="An earlier request with this Idempotency-Key has performed the item.")
    body: dict[str, Any] = Field(
        description="Body that the single request would have: its result, or a problem."
    )


class ItemsOut(Out):
    """Responses in the order of the request. The items succeed or fail independently."""

    items: list[ItemOut]


async def handle_items(
    call: Call,
    single: Operation,
    *,
    concurrently: Callable[[], bool] = lambda: True,
    queue_of: Callable[[Any], str | None] = lambda _: None,
) -> ApiResponse:
    """Handle each item as a call of the operation `single`, whose handler is a coroutine.

    Items for which `queue_of` returns the same name are handled one after the other. So are the items of a batch
    before which `concurrently` returns false.
    """
    handler: Callable[[Call], Awaitable[ApiResponse]] = single.handler  # type: ignore[assignment]
    model: type[BaseModel] = single.request  # type: ignore[assignment]
    query = parse_query(single.query or Document, ())
    if call.key is not None:  # otherwise a list in another order would repeat some items
        await call.runtime.in_thread(partial(call.bind, call.key))

    async def handle(index: int, item: Any) -> bytes:
        item = without_response_fields(item) if model is JobDocument else item
        try:
            json_body.check(item)
            text = json_body.canonical(item)
            runtime = call.runtime.for_item(len(text))
            key = call.key and idempotency.key_for(
                namespace=call.namespace,
                principal="",
                method="",
                path=str(index),
                key=call.key.scope,
                body=text,
            )
            body = await runtime.compute(lambda: parse(model, item))
            response = await handler(
                replace(
                    call,
                    runtime=runtime,
                    operation=single.name,
                    url_path=single.path,
                    query=query,
                    body=body,
                    raw_body=item,
                    key=key,
                )
            )
        except Exception as error:
            response = logged_problem(error, call.request_id)
        replayed = b"true" if REPLAYED in response.headers else b"false"
        return b'{"status":%d,"replayed":%s,"body":%s}' % (response.status, replayed, response.body)

    turns: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def handle_in_turn(index: int, item: Any) -> bytes:
        if (queue := queue_of(item)) is None:
            return await handle(index, item)
        async with turns[queue]:
            return await handle(index, item)

    items = list(enumerate(call.body.items))
    parts: list[bytes] = []
    for batch in (items[begin : begin + BATCH] for begin in range(0, len(items), BATCH)):
        if await call.runtime.compute(concurrently):
            parts += await asyncio.gather(*(handle_in_turn(*pair) for pair in batch))
        else:
            parts += [await handle(*pair) for pair in batch]
    return ApiResponse(body=b'{"items":[%s]}' % b",".join(parts))
