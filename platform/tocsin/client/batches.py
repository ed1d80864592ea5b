"""Bodies and results of the requests that contain many items, for both clients."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tocsin.client import payloads
from tocsin.client.errors import RefusedError
from tocsin.client.wire import Reply

TASK_IDS = 1000  # delayed tasks per request


def start_requests(
    starts: Iterable[object], defaults: Mapping[str, Any]
) -> list[tuple[object, dict[str, Any]]]:
    """Return the workflow and the body of each start of `start_workflows`. Raises TypeError."""
    requests: list[tuple[object, dict[str, Any]]] = []
    for start in starts:
        fields: dict[str, Any] = {
            **defaults,
            **(start if isinstance(start, Mapping) else {"workflow": start}),
        }
        if "workflow" not in fields or not isinstance(fields.get("args", ()), list | tuple):
            raise TypeError(f'start {len(requests)} is not valid: write {{"workflow": pay, "args": [7]}}')
        requests.append(payloads.start_request(fields.pop("workflow"), tuple(fields.pop("args", ())), fields))
    return requests


def jobs_to_apply(
    documents: Iterable[Mapping[str, Any]], stored_jobs: Iterable[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the `jobs` of POST /jobs/apply."""
    stored = {job["name"]: job for job in stored_jobs}
    return [
        {
            "job": payloads.sealed_job(document, stored.get(document["name"])),
            "version": stored.get(document["name"], {}).get("version"),
            "keepPaused": "paused" not in document,
        }
        for document in documents
    ]


def delayed_selections(task_ids: Sequence[str] | None, filters: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the selection of delayed tasks for each request. Raises ValueError."""
    if (task_ids is None) != bool(filters):
        raise ValueError('pass either task IDs or filters, such as task="mail.remind"')
    if filters:
        return [{"filter": filters}]
    ids = [task_ids] if isinstance(task_ids, str) else list(task_ids or ())
    return [{"taskIds": ids[at : at + TASK_IDS]} for at in range(0, len(ids), TASK_IDS)]


def results_of(reply: Reply, request: str) -> list[Any]:
    """Return the body or the RefusedError of each item in a response."""
    return [
        item["body"]
        if item["status"] < 400
        else RefusedError(item["status"], item["body"], request, reply.headers)
        for item in reply.body["items"]
    ]
