"""Shared commits of two teams that use the same workflow ID."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.api.teams import other_team, start_workflow
from tests.support.api import Api, problem
from tocsin.config.settings import Settings
from tocsin.errors import ConflictError
from tocsin.store.jobs.workflow_id_locks import lock_name
from tocsin.store.shards import engine_for
from tocsin.store.workflows import starting


def test_start_respects_only_the_id_lock_of_its_team(
    api: Api, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    with other_team(api, settings) as other, engine_for(api.url).begin() as holder:
        lock_name(holder, "default", "order")
        start_workflow(other, "order")
        # The transaction that follows a refused shared commit would wait for the lock.
        monkeypatch.setattr(
            starting, "start", Mock(side_effect=ConflictError("locked", code="workflow_id_taken"))
        )
        problem(
            api.http.post("/workflows", json={"workflow": "shop.pay", "id": "order"}),
            409,
            "workflow_id_taken",
        )
