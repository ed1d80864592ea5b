"""Cancellation of a run that Flower or `celery control` has revoked. Every worker receives the command."""

from __future__ import annotations

import logging

from sqlalchemy import Connection, select

from tocsin.config.shard_map import ShardMap
from tocsin.errors import ConflictError, TocsinError
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.runs import cancellation
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs
from tocsin.store.shards import transactions
from tocsin.store.workflows import messages

log = logging.getLogger(__name__)
_REASON = "revoked through Celery"


def revoke(shards: ShardMap, key: RunKey, *, terminate: bool) -> None:
    """Cancel a run; as in Celery, a running one only with `terminate`."""

    def work(conn: Connection, _: object) -> None:
        run = conn.execute(
            select(runs.c.task_kind, runs.c.status).where(run_condition(key))
        ).first()  # Index: runs_pkey.
        # The worker of a team's task receives the command too, and reports the end.
        if run is None or (run.status == RunStatus.RUNNING and (not terminate or run.task_kind == "celery")):
            return
        (messages.cancel if run.task_kind == WORKFLOW else cancellation.cancel)(conn, key, _REASON)

    try:
        transactions.at(shards, key.partition, work)
    except ConflictError:
        pass  # the run has ended
    except TocsinError as error:
        log.warning("run_revocation_failed run_id=%s error=%s: use `tocsin run cancel`", key, error)
