"""List workflows across shards, newest first: children, live workflows, and the run that each name selects.

The table `workflows` has the order and the IDs, and `runs` has the status. A list takes keys from the index that has
the fewest other workflows, and reads their runs until its page is full. Failed and cancelled children of a run that
was repaired or started over are listed only by their parent.

Weakness: a label, release, cause or function that few workflows of a large team have is found by reading many rows.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import islice
from typing import Any
from uuid import UUID

from sqlalchemy import Connection

from tocsin.ids import RunKey, own_run
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.run_sql import stuck
from tocsin.store.runs.manual import key_of
from tocsin.store.runs.recent import MAX_CHUNK, read_by_index
from tocsin.store.shards import ShardMap, spares, transactions
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import CHILDREN_SPAN, MAX_DAYS, Days, read_in_groups, scan
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows import listing_sql as sql
from tocsin.store.workflows import lookup, waits

FEW_WORKFLOWS = 500  # a filter that leaves no more is applied to all of them, without an index of the status
CAUSE_CHUNK = 500  # stuck workflows that are read together to find those with a cause
SCAN_FACTOR = 2  # runs that a count reads for each workflow that it may count
# Values of WORKFLOW_STATE_SQL. Those of ended workflows are their statuses.
_LIVE_STATES = ("live", "troubled")
_UNSUCCESSFUL = (RunStatus.CANCELLED.value, RunStatus.FAILED.value)
Position = tuple[datetime, UUID, datetime]  # start, job and scheduled time


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowFilter:
    """Filter for workflows; all conditions must hold. `start` and `end` limit the start of the run."""

    namespace: str
    workflow: str | None = None  # the name of its function
    statuses: tuple[str, ...] = ()
    labels: dict[str, str] = field(default_factory=dict)
    start: datetime | None = None
    end: datetime | None = None
    parent: str | None = None  # ID of the parent workflow
    search: str | None = None  # part of the ID of the top-level workflow, in any case
    release: str | None = None
    has_children: bool = True  # False leaves children out, except from the stuck ones and those of a `parent`
    is_paused: bool | None = None
    is_stuck: bool = False
    cause: str | None = None  # of stuck workflows; see `Wait.cause`

    @property
    def state_arguments(self) -> dict[str, Any]:
        """Arguments of the statements that differ between the counts of one filter."""
        # A stuck child is listed instead of its parent.
        has_children = self.has_children or self.is_stuck or self.parent is not None
        return {"statuses": list(self.statuses), "has_children": has_children}

    @property
    def states(self) -> list[str]:
        """Values of the index runs_workflows that have all matching runs; empty if it lacks some."""
        if not LIVE.union(_UNSUCCESSFUL).issuperset(self.statuses):
            return []
        live = () if LIVE.isdisjoint(self.statuses) else _LIVE_STATES
        return [*live, *(status for status in _UNSUCCESSFUL if status in self.statuses)]


@dataclass(frozen=True, slots=True)
class ListedWorkflow:
    """Workflow in the list."""

    workflow_id: str
    parent_id: str | None
    key: RunKey
    row: Any
    wait: waits.Wait | None = None  # of a live workflow

    @property
    def cause(self) -> str | None:
        """Return the cause if the workflow is stuck."""
        return self.wait.cause(self.row.workflow) if self.wait else None

    @property
    def position(self) -> Position:
        """Return the position in the order of the list."""
        return self.row.begun_at, self.row.job_id, self.row.scheduled_at


def page(
    shards: ShardMap, conditions: WorkflowFilter, before: Position | None, limit: int
) -> list[ListedWorkflow]:
    """Return at most `limit` workflows after the position `before`. Raises NotFoundError for an unknown parent.

    Cost: in each shard a statement for the keys, one for their runs and two for the waits; failed and cancelled
    workflows need a `scan` of the days. With a parent: one shard, the parent's children.
    """
    served = waits.served_queues(shards)

    def read(conn: Connection) -> list[ListedWorkflow]:
        size = limit if conditions.cause is None else max(limit, CAUSE_CHUNK)
        rows = _Search(conn, conditions, served).rows(before, size)
        matches: list[ListedWorkflow] = []
        while len(matches) < limit and (chunk := [_listed(row) for row in islice(rows, size)]):
            live = waits.of(conn, [item.key for item in chunk if item.row.status in LIVE], served)
            workflows = (replace(item, wait=live.get(item.key)) for item in chunk)
            matches += [item for item in workflows if conditions.cause in (None, item.cause)]
        return matches[:limit]

    if conditions.parent is not None:
        partition = lookup.partition_of(conditions.parent, conditions.namespace)
        return transactions.at(shards, partition, lambda conn, _: read(conn))
    # A workflow that is being moved is in two shards.
    workflows = {
        item.key: item for shard in spares.without_empty(shards) for item in transactions.run(shard, read)
    }
    return sorted(workflows.values(), key=lambda item: item.position, reverse=True)[:limit]


def _listed(row: Any) -> ListedWorkflow:
    key = lookup.linked_run(row) or key_of(row.job_id, row.scheduled_at)
    workflow_id = row.linked_id if row.linked_job else lookup.id_of(row)
    return ListedWorkflow(workflow_id, lookup.parent_id_of(row), key, row)


def count(shards: ShardMap, conditions: WorkflowFilter, limit: int) -> dict[str, tuple[int, bool]]:
    """Return the numbers of running, stuck, failed and cancelled workflows up to `limit`, and whether each is all.

    Cost: reads at most SCAN_FACTOR times `limit` workflows of each state in each shard.
    """
    served = waits.served_queues(shards)
    conditions = replace(conditions, statuses=(), is_stuck=False)
    filters = {
        "running": replace(conditions, statuses=tuple(sorted(LIVE))),
        "stuck": replace(conditions, is_stuck=True),
        **{status: replace(conditions, statuses=(status,)) for status in reversed(_UNSUCCESSFUL)},
    }

    def read(conn: Connection) -> list[tuple[str, int, bool]]:
        search = _Search(conn, conditions, served)
        counts = [
            (state, *search.count(of_state, limit * SCAN_FACTOR)) for state, of_state in filters.items()
        ]
        return [*counts, ("stuck", 0, stuck.reads_all_queued_runs(driver(conn)))]

    totals = dict.fromkeys(filters, (0, True))
    for shard in spares.without_empty(shards):
        for state, number, is_complete in transactions.run(shard, read):
            total = totals[state][0] + number
            totals[state] = min(total, limit), totals[state][1] and is_complete and total <= limit
    return totals


class _Search:
    """Search for the workflows of one filter in one shard."""

    def __init__(self, conn: Connection, conditions: WorkflowFilter, served: stuck.ServedQueues) -> None:
        self._conn = driver(conn)
        self._conditions = conditions
        search = conditions.search and "%" + re.sub(r"([\\%_])", r"\\\1", conditions.search) + "%"
        self._arguments: dict[str, Any] = {
            "namespace": conditions.namespace,
            "function": conditions.workflow,
            "search": search,
            "start": conditions.start,
            "end": conditions.end,
            "labels": json.dumps(conditions.labels),
            "served": served,
            "own_job": None,
            "release": conditions.release,
            "is_paused": conditions.is_paused,
        }
        read_by_index(conn)
        self._few: list[Position] | None = None  # all candidates, newest first
        if conditions.parent is not None:
            parent = lookup.run_of(conn, conditions.parent, conditions.namespace)
            record = lookup.record_of(conn, parent)
            self._arguments |= {"partition": parent.partition, "own_job": own_run(parent, 0).job_id}
            self._arguments["lineage"] = record and record.lineage
        else:
            candidates = self._positions(
                sql.FEW_BY_NAME if search else sql.FEW_OF_TEAM, limit=FEW_WORKFLOWS + 1
            )
            self._few = sorted(candidates, reverse=True) if len(candidates) <= FEW_WORKFLOWS else None

    def rows(self, before: Position | None, size: int) -> Iterator[Any]:
        """Yield the matching workflows after a position; `size` is the number that the caller probably needs."""
        while True:
            positions = self._candidates(self._conditions, before, size, sql.IS_MATCH)
            yield from self._read(self._conditions, positions, sql.ROWS)
            if len(positions) < size:
                return
            before = positions[-1]
            size = min(4 * size, MAX_CHUNK)

    def count(self, conditions: WorkflowFilter, limit: int) -> tuple[int, bool]:
        """Return the number of matches among `limit` workflows of all teams, and whether there are no others."""
        limit = limit if self._few is None else max(limit, FEW_WORKFLOWS + 1)
        positions = self._candidates(conditions, None, limit, "true")
        return len(self._read(conditions, positions, sql.KEYS)), len(positions) < limit

    def _candidates(
        self, conditions: WorkflowFilter, before: Position | None, limit: int, condition: str
    ) -> list[Position]:
        """Return the first positions after `before` that may match, newest first. `condition` tests a row `w`."""
        arguments = dict(zip(("started_at", "job", "at"), before or (None,) * 3, strict=True), limit=limit)
        arguments |= conditions.state_arguments
        if conditions.is_stuck:
            return self._positions(sql.of_stuck(condition), **arguments)
        if conditions.parent is not None:
            return self._positions(sql.OF_PARENT, **arguments)
        if self._few is not None:
            return [position for position in self._few if before is None or position < before][:limit]
        if not conditions.states:
            return self._positions(sql.CURRENT, **arguments)
        positions: list[Position] = []
        # The planner has no statistics of runs_workflows, and would sort all runs.
        self._conn.execute("SET LOCAL enable_sort = off")
        for state in conditions.states:
            positions += self._of_state(state, condition, arguments)
        self._conn.execute("SET LOCAL enable_sort = on")
        return sorted(positions, reverse=True)[:limit]

    def _of_state(self, state: str, condition: str, arguments: dict[str, Any]) -> list[Position]:
        statement = sql.of_state(state, condition, is_live=state in _LIVE_STATES)
        if state in _LIVE_STATES:
            return self._positions(statement, **arguments)
        return list(scan(self._conn, lambda days: self._positions(days.bind(statement), **arguments)))

    def _positions(self, statement: str, **arguments: Any) -> list[Position]:
        return self._conn.execute(statement.encode(), self._arguments | arguments, prepare=False).fetchall()

    def _read(self, conditions: WorkflowFilter, positions: Sequence[Position], statement: str) -> list[Any]:
        """Return the rows of the candidates that match, in their order."""

        def read(keys: Sequence[RunKey]) -> list[Any]:
            days = Days.of(
                key.scheduled_at - span for key in keys for span in (0 * CHILDREN_SPAN, CHILDREN_SPAN)
            )
            arguments = self._arguments | key_arguments(keys) | conditions.state_arguments
            return named_rows(self._conn, days.bind(statement), arguments)

        keys = [key_of(job_id, scheduled_at) for _, job_id, scheduled_at in positions]
        # The parent of a child may be in the day before.
        rows = read_in_groups(self._conn, keys, lambda key: key, read, MAX_DAYS // 2)
        return sorted(rows, key=lambda row: (row.begun_at, row.job_id, row.scheduled_at), reverse=True)
