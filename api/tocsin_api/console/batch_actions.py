"""Retry, dismissal and cancellation of many runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from starlette.datastructures import FormData
from starlette.responses import Response

from tocsin_api.console.api_client import ApiClient, Parameters, RefusedError
from tocsin_api.console.page import Page
from tocsin_api.routes.batches import MAX_BATCH_ITEMS

MAX_MATCHING_RUNS = 10_000


async def matching(api: ApiClient, filters: Parameters, expect: int) -> list[dict[str, Any]]:
    """Return all runs that match filters of `GET /runs`. Raises RefusedError if their number is not `expect`."""
    runs: list[dict[str, Any]] = []
    cursor = None
    while len(runs) <= min(expect, MAX_MATCHING_RUNS):
        page = await api.get("/runs", [*filters, ("limit", MAX_BATCH_ITEMS), ("cursor", cursor)])
        runs += page["items"]
        cursor = page["nextCursor"]
        if cursor is None:
            break
    if len(runs) != expect or cursor is not None:
        count = f"{len(runs):,}" if cursor is None else f"more than {expect:,}"
        raise RefusedError(
            409,
            {
                "title": "The number of runs has changed",
                "detail": f"{count} runs match now, not {expect:,}. No run was changed.",
                "fix": "check the list, then repeat the action",
                "code": "count_differs",
            },
        )
    return runs


async def repeated_work(api: ApiClient, runs: Sequence[str]) -> tuple[int, Counter[str]]:
    """Return the number of workflows among the runs, and the finished work that a new start of them repeats."""
    workflows = 0
    finished = Counter[str]()
    for start in range(0, len(runs), MAX_BATCH_ITEMS):
        preview = await api.send(
            "POST", "/runs/retry-preview", {"runs": runs[start : start + MAX_BATCH_ITEMS]}
        )
        workflows += preview["workflows"]
        finished.update(preview["finished"])
    return workflows, finished


async def confirmation(page: Page, fields: FormData, runs: Sequence[str], back: str) -> Response | None:
    """Return a page that shows what workflows would repeat and submits the form again; None if none is needed."""
    if "confirmed" in fields:
        return None
    workflows, finished = await repeated_work(page.api, runs)
    if not workflows:
        return None
    return await page.show(
        "start_over.html",
        await page.api.get("/whoami"),
        workflows=workflows,
        finished=finished.most_common(),
        runs=len(runs),
        fields=fields.multi_items(),
        back=back,
    )


async def retry(api: ApiClient, runs: Sequence[str]) -> int:
    """Retry unresolved failures, and return their number. Workflows continue from their failures."""
    return await _resolve(api, "redrive", runs, workflows="continue")


async def dismiss(api: ApiClient, runs: Sequence[str]) -> int:
    """Dismiss unresolved failures, and return their number."""
    return await _resolve(api, "discard", runs)


async def _resolve(api: ApiClient, action: str, runs: Sequence[str], **options: str) -> int:
    count = 0
    for start in range(0, len(runs), MAX_BATCH_ITEMS):
        body = {"runIds": runs[start : start + MAX_BATCH_ITEMS], **options}
        count += (await api.send("POST", f"/dead-letters/{action}", body))["count"]
    return count


async def cancel(api: ApiClient, runs: Sequence[str]) -> int:
    """Cancel the runs of one page, and return the number of runs that had not ended."""
    response = await api.send("POST", "/runs/batch", {"action": "cancel", "runs": runs})
    if not response["done"]:
        raise RefusedError(409, {"title": "No run was changed", **response["refused"][0]})
    return int(response["done"])
