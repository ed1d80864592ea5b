"""Secrets in a worker that serves two teams."""

from __future__ import annotations

import asyncio
from contextlib import closing

from msgspec.structs import replace

from tests.api.teams import TEAMS
from tests.support.attempt import attempt
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.secrets import records
from tocsin.store.shards import engine_for
from tocsin_tasks.execution.secret_cache import SecretCache


def test_cached_secret_is_not_given_to_another_team(database_url: str) -> None:
    settings = Settings(database_url=database_url, secret_key="k" * 32)
    with engine_for(database_url).begin() as conn:
        for team in TEAMS:
            records.put(conn, settings.secret_keys, team, "db", f"password of {team}")
    claimed = attempt({"http": {"url": "http://127.0.0.1:1/", "headers": {"X-Key": "${secret:db}"}}})
    with closing(SecretCache(settings.shards, settings.secret_keys)) as cache:
        for team in TEAMS:
            secrets = asyncio.run(cache.of(replace(claimed, namespace=team), monotonic() + 3600))
            assert secrets.values == {"db": f"password of {team}"}
    engine_for(database_url).dispose()
