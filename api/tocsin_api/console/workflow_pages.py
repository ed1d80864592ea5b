"""Workflow section of a run's page: timeline, history, and actions such as signals and queries."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

from starlette.responses import Response

from tocsin_api.console import formats
from tocsin_api.console.api_client import GetRequest, RefusedError, segment
from tocsin_api.console.page import Page, Routes, in_thread

_FILTERS = ("status", "from", "to", "after")
WAIT = 5  # seconds to wait for the answer to a query


async def timeline(page: Page, run_id: str) -> dict[str, Any] | None:
    """Return the timeline of a workflow with the positions of its bars; None if the run is not a workflow."""
    filters = [(name, value) for name, value in page.query if name in _FILTERS]
    path = f"/workflows/{run_id}"
    responses = await page.api.gather(
        line=GetRequest(f"{path}/timeline", filters), history=GetRequest(f"{path}/history", [("limit", 200)])
    )
    line = responses["line"]
    if isinstance(line, RefusedError):
        if line.status == 404:
            return None
        raise line
    first, last = line["first"], line["last"]
    history = responses["history"]["items"] if isinstance(responses["history"], dict) else []
    if not first:
        return {**line, "bars": [], "history": history, "filters": dict(filters)}
    begin = formats.parse(dict(filters).get("from") or first)
    end = formats.parse(dict(filters).get("to") or last)
    duration = max((end - begin).total_seconds(), 0.001)

    def position(text: str | None) -> int:
        at = formats.parse(text) if text else end
        return min(max(round(1000 * (at - begin).total_seconds() / duration), 0), 994)

    bars = [
        {
            **span,
            "x": position(span["startedAt"]),
            "width": max(position(span["endedAt"]) - position(span["startedAt"]), 6),
        }
        for span in line["items"]
    ]
    step = (formats.parse(last) - formats.parse(first)) / len(line["parts"])
    highest = max(part["count"] for part in line["parts"]) or 1
    parts = [
        {
            **part,
            "height": max(round(40 * part["count"] / highest), 2),
            "from": (formats.parse(first) + number * step).isoformat(),
            "to": (formats.parse(first) + (number + 1) * step).isoformat(),
        }
        for number, part in enumerate(line["parts"])
    ]
    return {**line, "bars": bars, "parts": parts, "history": history, "filters": dict(filters)}


async def act(page: Page) -> Response:
    """Pause, resume, signal, query or reset a workflow."""
    fields = await page.form()
    run_id = str(page.request.path_params["run_id"])
    path, action, key = (
        f"/workflows/{segment(run_id)}",
        str(fields.get("action", "")),
        str(fields.get("key", "")),
    )
    if action == "reset":
        event = {"event": int(str(fields["event"]))} if "event" in fields else {}
        new_run = await page.api.send(
            "POST", f"{path}/reset", {**event, "reason": "reset in the console"}, key=key
        )
        with suppress(RefusedError):  # it was not an unresolved failure
            await page.api.send("POST", "/dead-letters/discard", {"runIds": [run_id]})
        return page.redirect(f"runs/{new_run['runId']}", "done")
    if action in ("pause", "resume"):
        await page.api.send("POST", f"{path}/{action}", {}, key=key)
        return page.redirect(f"runs/{run_id}", "done")
    arguments = await in_thread(_arguments, str(fields.get("args", "")))
    message = {"name": str(fields.get("name", "")), "args": arguments}
    if action == "signal":
        await page.api.send("POST", f"{path}/signal", message, key=key)
        return page.redirect(f"runs/{run_id}", "sent")
    accepted = await page.api.send("POST", f"{path}/query", message, key=key)
    answer = await page.api.get(f"{path}/answers/{accepted['answerId']}", [("waitSec", WAIT)])
    principal = await page.api.get("/whoami")
    return await page.show("answer.html", principal, answer=answer, name=message["name"], run_id=run_id)


def _arguments(text: str) -> list[Any]:
    """Parse arguments that are written as JSON values separated by commas. Raises RefusedError."""
    try:
        arguments: list[Any] = json.loads(f"[{text}]")
    except ValueError as error:
        problem = {
            "title": "Invalid JSON in the arguments",
            "detail": str(error),
            "fix": 'write JSON values separated by commas, such as "yes", 3',
        }
        raise RefusedError(422, problem) from None
    return arguments


ROUTES: Routes = (("POST", "/ui/runs/{run_id}/workflow", act),)
