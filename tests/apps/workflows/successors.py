"""Workflow that reports what has reached it, and a parent for it."""

from __future__ import annotations

import asyncio
from typing import Any

from tocsin import workflow


@workflow
async def recipient() -> list[str]:
    received: list[str] = []

    @workflow.signal
    def note(text: str) -> None:
        received.append(text)

    @workflow.update
    def book(text: str) -> None:
        received.append(text)

    try:
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        received.append("cancel")
    return received


@workflow
async def parent(options: dict[str, Any]) -> list[str]:
    return await recipient.with_options(**options).child()
