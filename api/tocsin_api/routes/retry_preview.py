"""Preview of a retry: the finished work that workflows would repeat, since they start from the beginning."""

from __future__ import annotations

from collections import Counter, defaultdict
from functools import partial

from pydantic import Field

from tocsin.ids import RunKey, parse_run_id
from tocsin.model.access import Scope
from tocsin.model.duration import Document
from tocsin.model.responses import Out
from tocsin.store.shards import Shard
from tocsin.store.workflows import timeline
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, serialize

MAX_RUNS = 1000  # per request


class RetryPreviewBody(Document):
    """Runs that are to be retried or redriven."""

    runs: tuple[str, ...] = Field(max_length=MAX_RUNS, description="IDs of runs; unknown ones are ignored.")


class RetryPreviewOut(Out):
    """Work that a retry or a redrive would repeat."""

    workflows: int = Field(description="Number of ended workflows among the runs.")
    finished: dict[str, int] = Field(
        description="Number of activities and children that have succeeded, by name; also within other children."
    )


def preview(call: Call) -> ApiResponse:
    """POST /runs/retry-preview"""
    keys_by_shard: dict[Shard, list[RunKey]] = defaultdict(list)
    for key in filter(None, map(parse_run_id, set(call.body.runs))):
        keys_by_shard[call.settings.shards.shard_of(key.partition)].append(key)
    workflows = 0
    finished = Counter[str]()
    for keys in keys_by_shard.values():
        read = partial(timeline.finished_work, namespace=call.namespace, keys=keys)
        count, counts = call.transaction(keys[0].partition, read)
        workflows = workflows + count
        finished = finished + counts
    return as_json(serialize(RetryPreviewOut, workflows=workflows, finished=dict(finished.most_common())))


OPERATIONS = (
    Operation(
        "previewRetry",
        "POST",
        "/runs/retry-preview",
        preview,
        "Count the finished work that a retry of workflows would repeat",
        tag="runs",
        request=RetryPreviewBody,
        response=RetryPreviewOut,
        needs=Scope.READ,
    ),
)
