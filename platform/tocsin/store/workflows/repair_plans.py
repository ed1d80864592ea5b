"""Preview of a repair: the calls that it repeats, the failed calls whose errors it keeps, and the finished calls
that it could meet with other arguments. Writes nothing.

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
from tocsin.store.workflows.repairs import Preview
from tocsin.workflows.engine.earlier_calls import Call, has_effect, outcome_of
from tocsin.workflows.engine.tries import last_tries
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
    finished: list[PlannedCall] = field(default_factory=list)  # after the failure
    withheld: list[PlannedCall] = field(default_factory=list)  # by the last repair
    named: Collection[str] = ()  # functions that the operator allows to run again


@dataclass(frozen=True, slots=True)
class _Workflow:
    key: RunKey
    is_continued: bool = True  # by a plain repair
    path: tuple[tuple[RunKey, Call], ...] = ()  # requests that lead to it, with their workflows

    def planned(self, call: Call) -> PlannedCall:
        return PlannedCall(call["name"], tuple(call["name"] for _, call in self.path), call.get("error"))


_Previews = dict[RunKey, tuple[_Workflow, Preview]]


def read(shards: ShardMap, key: RunKey, *, repeats_failed: bool, named: Collection[str] = ()) -> Plan:
    """Return the plan. It has the failed calls with `repeats_failed`, and if the repair would repeat no call."""
    plan = Plan(named=named)
    waiting = [_Workflow(key)]
    visited = set[RunKey]()
    previews: _Previews = {}
    while waiting:
        waiting.sort(key=lambda workflow: workflow.is_continued)
        last = waiting[-1]
        if (plan.repeated or plan.withheld) and not (repeats_failed or last.is_continued):
            break
        batch = {
            w.key: w
            for w in waiting
            if (w.key.partition, w.is_continued) == (last.key.partition, last.is_continued)
        }
        visited |= batch.keys()
        examine = partial(_examine_all, plan, previews, batch.values())
        waiting += transactions.at(shards, last.key.partition, examine)
        waiting = [workflow for workflow in waiting if workflow.key not in visited]
    for workflow, preview in previews.values():
        failed = plan.failed_requests.get(str(workflow.key), set()) if repeats_failed else set()
        if workflow.is_continued or failed:
            plan.finished += map(workflow.planned, _finished_after_failure(preview, failed))
    if (plan.repeated or plan.withheld) and not repeats_failed:
        plan.failed.clear()
    return plan


def _finished_after_failure(preview: Preview, failed: Collection[int]) -> list[Call]:
    """Return the calls whose arguments may depend on the outcomes of the repeated ones."""
    ends = (call["ended"] for call in preview.calls if call["seq"] in failed and call["ended"] is not None)
    first_step = min([preview.first_step, *ends])
    later = [
        call
        for call in preview.calls
        if call["step"] >= first_step and (_is_child(call) or call["seq"] not in preview.continued)
    ]
    return [
        call
        for call in (*later, *preview.unreached)
        if "withheld" not in call
        and (_is_child(call) or (has_effect(call) and call.get("seq") not in failed))
    ]


def _is_child(call: Call) -> bool:
    return bool(call["kind"] == Kind.CHILD_WANTED)


def _examine_all(
    plan: Plan, previews: _Previews, workflows: Collection[_Workflow], conn: Connection, _: object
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
    children = []
    for workflow in relevant:
        if not repairs.is_link(conn, workflow.key):
            preview = repairs.preview(conn, workflow.key)
            previews[workflow.key] = workflow, preview
            children += _examine(plan, workflow, preview)
        elif linked := lookup.linked_run(lookup.record_of(conn, workflow.key)):
            children.append(replace(workflow, key=linked))
    return children


def _examine(plan: Plan, workflow: _Workflow, preview: Preview) -> list[_Workflow]:
    """Add the calls of a workflow to the plan; return its children."""
    plan.withheld += [
        workflow.planned(call) for call in preview.calls if "withheld" in call and "child" not in call
    ]
    calls = [call for call in (*preview.calls, *preview.unreached) if "withheld" not in call]
    # Code that retries by itself has made a failed call again, and only the last of these calls counts.
    last_calls = last_tries(calls, preview.inputs, plan.named)
    children = []
    for call in calls:
        path = (*workflow.path, (workflow.key, call))
        # A call that an earlier repair has not reached has no number.
        is_open = call["seq"] in preview.continued if "seq" in call else not outcome_of(call)
        is_repeated = workflow.is_continued and is_open
        is_kept = not is_repeated and not preview.is_prepared and call["runId"] in last_calls
        if not call.get("awaited", True) or not (is_repeated or is_kept):
            continue
        if _is_child(call) and (child := parse_run_id(call["runId"])):
            children.append(_Workflow(child, is_repeated, path))
        elif is_repeated:
            plan.repeated.append(workflow.planned(call))
        if is_kept and "error" in call:
            plan.failed.append(workflow.planned(call))
            for key, request in path:
                if "seq" in request:
                    plan.failed_requests[str(key)].add(request["seq"])
                else:
                    plan.failed_requests.setdefault(request["runId"], set())
    return children
