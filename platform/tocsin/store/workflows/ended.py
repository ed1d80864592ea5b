"""Queries to workflows that have ended: a separate run lets a worker replay the history and answer.

The workflow itself does not change. The query waits in its inbox, like a query to a running workflow.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, text

from tocsin.ids import RunKey, own_run
from tocsin.store.runs import manual
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.transactions import database_now
from tocsin.store.transitions import creation

# Name of the workflow that these runs execute. Workers of earlier releases do not know it and pass the run on.
QUERY_ENDED = "tocsin.query"
# The run is cancelled if no worker with the workflow's code has started it by then.
_START_WITHIN = "10 minutes"
_TIMEOUT_SECONDS = 60


def ask(conn: Connection, key: RunKey, answer_id: str, query: Mapping[str, Any]) -> None:
    """Send a query to a workflow that has ended; this transaction must have locked its run."""
    # Not the job of the workflow's activities: a retry of the workflow adds runs to that one.
    own_job = own_run(own_run(key, 0), 0).job_id
    row = conn.execute(
        text(Days.with_children([key]).bind(creation.START_QUERY)),
        {
            "part": key.partition,
            "job": key.job_id,
            "scheduled_at": key.scheduled_at,
            "own_job": own_job,
            "item": answer_id,
            "data": json.dumps(query),
            "run": str(key),
            "name": QUERY_ENDED,
            "timeout": _TIMEOUT_SECONDS,
            "give_up": _START_WITHIN,
        },
    ).one()
    manual.put_run_trigger(
        conn,
        own_job,
        row.scheduled_at,
        fire_at=database_now(conn),
        attempt=1,
        job_version=row.job_version,
        has_overlap_policy=False,
    )
