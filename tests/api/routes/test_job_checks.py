"""The operator's policy applies to every field that it depends on."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.api import Api, problem
from tocsin.config.settings import Settings


@pytest.fixture
def settings(database_url: str, tmp_path: Path) -> Settings:
    policy = tmp_path / "policy.yaml"
    policy.write_text("commands: {teams: {default: [{pool: db-1, users: [nobody]}]}}")
    return Settings(database_url=database_url, policy_file=str(policy))


def test_patch_cannot_move_a_command_to_a_forbidden_pool(api: Api) -> None:
    api.job(pool="db-1", task={"command": {"script": "id", "user": "nobody"}})
    refused = problem(api.http.patch("/jobs/name:nightly", json={"pool": "db-2"}), 422, "validation")
    assert [error["code"] for error in refused["errors"]] == ["command_policy"]
    assert api.rows("SELECT pool FROM jobs") == [("db-1",)]
