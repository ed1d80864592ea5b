"""Filters by team that the API reaches only after another one."""

from __future__ import annotations

import pytest

from tests.api.teams import OTHER_TEAM, start_workflow
from tests.support.api import Api
from tocsin.errors import NotFoundError
from tocsin.ids import parse_run_id
from tocsin.store.shards import engine_for
from tocsin.store.workflows import streams


def test_stream_is_read_only_by_its_team(api: Api) -> None:
    key = parse_run_id(start_workflow(api, "order"))
    assert key is not None
    with engine_for(api.url).begin() as conn:
        assert streams.read(conn, streams.Position(key, 0, "default")).items == []
        with pytest.raises(NotFoundError):
            streams.read(conn, streams.Position(key, 0, OTHER_TEAM))
