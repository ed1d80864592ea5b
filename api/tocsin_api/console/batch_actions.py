"""Bulk retry and cancellation of runs."""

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


async def unresolved(api: ApiClient, filters: Parameters) -> list[str]:
    """Return the IDs of the runs that match filters of `GET /dead-letters`."""
    runs: list[str] = []
    cursor = None
    while True:
        page = await api.get("/dead-letters", [*filters, ("limit", MAX_BATCH_ITEMS), ("cursor", cursor)])
        runs += [run["runId"] for run in page["items"]]
        if (cursor := page["nextCursor"]) is None:
            return runs


async def confirmation(page: Page, fields: FormData, runs: Sequence[str], back: str) -> Response | None:
    """Return a page that shows what workflows would repeat and submits the form again; None if none is needed."""
    if "confirmed" in fields:
        return None
    workflows, finished = 0, Counter[str]()
    for start in range(0, len(runs), MAX_BATCH_ITEMS):
        preview = await page.api.send(
            "POST", "/runs/retry-preview", {"runs": runs[start : start + MAX_BATCH_ITEMS]}
        )
        workflows += preview["workflows"]
        finished.update(preview["finished"])
    if not workflows:
        return None
    return await page.show(
        "start_over.html", await page.api.get("/whoami"), workflows=workflows, finished=finished.most_common(),
        runs=len(runs), fields=fields.multi_items(), back=back,
    )  # fmt: skip


async def retry(api: ApiClient, runs: Sequence[str], key: str = "") -> int:
    """Retry runs, and return their number.

    Unresolved failures are redriven: the same run gets new attempts and leaves the list of failures. All other runs
    are repeated as new runs.
    """
    count = 0
    for start in range(0, len(runs), MAX_BATCH_ITEMS):
        batch = list(runs[start : start + MAX_BATCH_ITEMS])
        try:
            count += (await api.send("POST", "/dead-letters/redrive", {"runIds": batch}))["count"]
        except RefusedError as error:
            if error.code not in ("count_differs", "conflict"):
                raise
            count += await _retry_each(api, batch, key)
    return count


async def _retry_each(api: ApiClient, runs: list[str], key: str) -> int:
    """Redrive the runs that are unresolved failures, and repeat the others as new runs."""
    not_redriven, count = [], 0
    if len(runs) == 1:
        not_redriven = runs
    else:
        for run in runs:
            try:
                count += (await api.send("POST", "/dead-letters/redrive", {"runIds": [run]}))["count"]
            except RefusedError as error:
                if error.code != "count_differs":
                    raise
                not_redriven.append(run)
    return count + await _batch(api, "retry", not_redriven, key=key)


async def cancel(api: ApiClient, runs: Sequence[str], reason: str | None = None) -> int:
    """Cancel runs, and return the number of runs that had not ended."""
    return sum(
        [
            await _batch(api, "cancel", list(runs[start : start + MAX_BATCH_ITEMS]), reason)
            for start in range(0, len(runs), MAX_BATCH_ITEMS)
        ]
    )


async def _batch(
    api: ApiClient, action: str, runs: list[str], reason: str | None = None, key: str = ""
) -> int:
    if not runs:
        return 0
    response = await api.send(
        "POST", "/runs/batch", {"action": action, "runs": runs, "reason": reason}, key=key
    )
    if not response["done"]:
        raise RefusedError(409, {"title": "No run was changed", **response["refused"][0]})
    return int(response["done"])
