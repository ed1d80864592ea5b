"""Preview of a repair: the calls that it repeats, and the failed calls whose errors it keeps. Writes nothing.

A repair keeps an error that the code has caught. An operator can have these calls repeated too; the repair then takes
them for causes, together with the children that contain them. Cost: the last chapters of the workflow, of the
children that the repair continues, and, if failed calls are wanted, of the other children that may have any.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

from sqlalchemy import Connection

from tocsin.ids import RunKey, parse_run_id
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.workflows import lookup, repairs
from tocsin.store.workflows.messages import lift_time_limit
from tocsin.workflows.engine.repair import REFUSALS, Call, signature_of
from tocsin.workflows.history.events import Kind

# Index: workflow_events_pkey. The history of a link has no start.
_MAY_HAVE_FAILURES = """
SELECT k.n FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
WHERE (SELECT bool_or(kind = 'child_wanted' OR data ? 'error') OR NOT bool_or(kind IN ('started', 'continued'))
       FROM workflow_events e WHERE e.partition_id = k.partition_id AND e.job_id = k.job_id
         AND e.scheduled_at = k.scheduled_at AND ON_DAYS(e.scheduled_at))
"""


class PlannedCall(NamedTuple):
    """Activity, task or child, with the functions of the children that contain it."""

    name: str
    children: tuple[str, ...]
    error: str | None


@dataclass(slots=True)
class Plan:
    """Calls of a repair. `failed_requests` makes a repair repeat the `failed` ones as well."""

    repeated: list[PlannedCall] = field(default_factory=list)
    failed: list[PlannedCall] = field(default_factory=list)
    failed_requests: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))


@dataclass(frozen=True, slots=True)
class _Workflow:
    key: RunKey
    is_continued: bool = True  # by a plain repair
    path: tuple[tuple[RunKey, Call], ...] = ()  # requests that lead to it, with their workflows


def read(shards: ShardMap, key: RunKey, *, lists_failures: bool) -> Plan:
    """Return the plan. It has the failed calls with `lists_failures`, and if the repair would repeat no call."""
    plan, waiting, visited = Plan(), [_Workflow(key)], set[RunKey]()
    while waiting:
        waiting.sort(key=lambda workflow: workflow.is_continued)
        last = waiting[-1]
        if plan.repeated and not (lists_failures or last.is_continued):
            break
        batch = {
            w.key: w
            for w in waiting
            if (w.key.partition, w.is_continued) == (last.key.partition, last.is_continued)
        }
        visited |= batch.keys()
        waiting += transactions.at(shards, last.key.partition, partial(_examine_all, plan, batch.values()))
        waiting = [workflow for workflow in waiting if workflow.key not in visited]
    return plan if lists_failures or not plan.repeated else Plan(plan.repeated)


def _examine_all(
    plan: Plan, workflows: Collection[_Workflow], conn: Connection, _: object
) -> list[_Workflow]:
    """Add the calls of these workflows to the plan; return their children."""
    lift_time_limit(conn)
    relevant = [workflow for workflow in workflows if workflow.is_continued]
    for group in groups([w for w in workflows if not w.is_continued], lambda workflow: workflow.key):
        keys = [workflow.key for workflow in group]
        numbers = conn.exec_driver_sql(
            Days.of_keys(keys).bind(_MAY_HAVE_FAILURES), key_arguments(keys)
        ).scalars()
        relevant += [group[number - 1] for number in numbers]
    return [child for workflow in relevant for child in _examine(conn, plan, workflow)]


def _examine(conn: Connection, plan: Plan, workflow: _Workflow) -> list[_Workflow]:
    if repairs.is_link(conn, workflow.key):
        linked = lookup.linked_run(lookup.record_of(conn, workflow.key))
        return [replace(workflow, key=linked)] if linked else []
    calls, repeated = repairs.preview(conn, workflow.key)
    # Code that retries by itself has made a failed call again, and only the last of these calls counts.
    last_calls = {signature_of(call["kind"], call): call["seq"] for call in calls}
    names, children = tuple(call["name"] for _, call in workflow.path), []
    for call in calls:
        path, is_repeated = (
            (*workflow.path, (workflow.key, call)),
            workflow.is_continued and call["seq"] in repeated,
        )
        if not is_repeated and last_calls[signature_of(call["kind"], call)] != call["seq"]:
            continue
        planned = PlannedCall(call["name"], names, call.get("error"))
        if call["kind"] == Kind.CHILD_WANTED and (child := parse_run_id(call["runId"])):
            children.append(_Workflow(child, is_repeated, path))
        elif is_repeated:
            plan.repeated.append(planned)
        if not is_repeated and "error" in call and call.get("reason") not in REFUSALS:
            plan.failed.append(planned)
            for key, request in path:
                plan.failed_requests[str(key)].add(request["seq"])
    return children
