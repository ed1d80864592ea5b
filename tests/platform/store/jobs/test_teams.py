"""Locks of workflow IDs that two teams use."""

from __future__ import annotations

import pytest
from sqlalchemy.exc import OperationalError

from tests.api.teams import OTHER_TEAM
from tests.support.api import Api
from tocsin.store.jobs.workflow_id_locks import lock_name
from tocsin.store.shards import engine_for


def test_lock_of_a_workflow_id_is_for_one_team(api: Api) -> None:
    engine = engine_for(api.url)
    with engine.begin() as holder, engine.connect() as conn:
        lock_name(holder, "default", "order")
        conn.exec_driver_sql("SET LOCAL lock_timeout = 1")  # only a lock that is held can exceed it
        lock_name(conn, OTHER_TEAM, "order")
        with pytest.raises(OperationalError, match="lock timeout"):
            lock_name(conn, "default", "order")
