"""Overdue runs over HTTP."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from tests.support.api import Api
from tests.support.node_and_worker import MINUTE, World
from tests.support.run_rows import run_of
from tocsin_api.auth import tokens


def test_overdue_jobs_and_runs_of_other_teams_are_not_listed(api: Api, other: Api) -> None:
    job_id, _ = World(other).due(5 * MINUTE)
    other.job("queued")
    run_of(other, "queued", "queued", 5)
    api.db.execute("UPDATE triggers SET fire_at = scheduled_at")
    api.db.execute("UPDATE runs SET fired_at = scheduled_at, created_at = scheduled_at")
    own, theirs = (team.http.get("/waits").json() for team in (api, other))
    assert (theirs["count"], theirs["unfired"]["jobId"]) == (1, job_id)
    assert (own["count"], own["unfired"]) == (0, None)


@pytest.mark.parametrize(("is_operator", "shown"), [(True, "private.example"), (False, "other teams")])
def test_waits_are_grouped_by_target_and_name_the_holders_of_the_slots(
    api: Api, monkeypatch, is_operator: bool, shown: str
) -> None:
    principal = tokens.Principal
    monkeypatch.setattr(
        tokens, "Principal", lambda **fields: replace(principal(**fields), operator=is_operator)
    )
    for name in ("a.example", "b.example"):
        api.job(name)
        run_of(api, name, "queued", 5)
    api.db.execute(
        "INSERT INTO overflow SELECT job_id, scheduled_at, attempt, 'tocsin.default', 'http', name, now()"
        " FROM runs JOIN jobs USING (job_id)"
    )
    holders = [
        {"target": target, "team": team, "kind": "", "slots": slots}
        for target, team, slots in (("a.example", "default", 72), ("private.example", "billing", 360))
    ]
    api.db.execute(
        "INSERT INTO workers (worker_id, tiers, slots, expires_at, slot_holders) VALUES ('w', '{}', 500, 'infinity', %s)",
        (json.dumps(holders),),
    )
    assert [item["cause"]["detail"] for item in api.http.get("/waits").json()["items"]] == [
        f"Waiting for {name}, which gets no further slots for now. Slots in use: {shown} (360), a.example (72)."
        for name in ("a.example", "b.example")
    ]
