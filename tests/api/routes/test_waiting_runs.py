"""The list of waiting runs, `why`, the metrics and the counts of other operations agree on each wait."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

from beatshard.services.cluster_state import StateReader
from beatshard.services.permits import PermitGranter
from tests.support.api import Api
from tests.support.node_and_worker import MINUTE, World
from tests.support.run_rows import late_run
from tocsin.config.settings import Settings
from tocsin.store.shards import Shard
from tocsin_api.app import create_app


class OwningLoop:
    """Shard loop of a node that owns every partition."""

    down, owns_first = False, True

    def __init__(self, shard: Shard) -> None:
        self.shard = shard

    def owns(self, _partition: int) -> bool:
        return True


def loops(settings: Settings) -> list[Any]:
    return [OwningLoop(settings.shards.shards[0])]


def grant(settings: Settings) -> None:
    with closing(PermitGranter(loops(settings), settings)) as granter:
        granter.run_round()


def metric(settings: Settings) -> Counter[Any]:
    with closing(StateReader(loops(settings), settings)) as reader:
        reader.run_round()
        (shard,) = reader.shards.values()
    return shard.waiting


def waiting(api: Api, **query: Any) -> dict[str, Any]:
    response = api.http.get("/runs/waiting", params=query)
    assert response.status_code == 200, response.text
    return dict(response.json())


def why(api: Api, run: dict[str, Any]) -> dict[str, Any]:
    return dict(api.http.get(f"/runs/{run['runId']}/why").json()["causes"][0])


def start(api: Api, name: str, runs: int, host: str = "a.example", **fields: Any) -> None:
    api.job(name, task={"http": {"url": f"https://{host}/"}}, **fields)
    for _ in range(runs):
        api.http.post(f"/jobs/name:{name}/runs").raise_for_status()


@pytest.fixture
def backlog(api: Api, settings: Settings) -> Api:
    """Provide a team with waiting runs; each job is named after the cause of its wait."""
    world = World(api)
    api.db.execute(
        "INSERT INTO workers (worker_id, tiers, slots, expires_at, queues)"
        " VALUES ('w', '{}', 50, 'infinity', '{tocsin.default}')"
    )
    start(api, "no_worker", 2, "b.example", tier="critical")
    start(api, "workers_full", 3, "slow.example")
    start(api, "queued", 1)
    start(api, "broker_down", 1)
    start(api, "overlap", 2, concurrency="queue")
    start(api, "shared_limit", 8, concurrency={"key": "db", "max": 7, "perMinute": 100})
    start(api, "rate", 8, concurrency={"key": "mail", "max": 9, "perMinute": 7})
    api.job("source", schedule="@yearly")
    api.job("upstream", schedule={"at": (world.now() - MINUTE).isoformat()}, after=["source"])
    world.fire()
    grant(settings)
    world.fire()
    start(api, "not_fired", 1)
    of_job = "job_id = (SELECT job_id FROM jobs WHERE name = %s)"
    for name in ("overlap", "shared_limit", "rate"):
        api.db.execute(
            f"UPDATE runs SET status = 'running', lease_token = gen_random_uuid() WHERE status = 'queued' AND {of_job}",
            (name,),
        )
    api.db.execute(f"UPDATE triggers SET fire_at = now() - interval '1 min' WHERE {of_job}", ("not_fired",))
    api.db.execute(f"UPDATE runs SET fired_at = now() - interval '2 min' WHERE {of_job}", ("broker_down",))
    api.db.execute("UPDATE partitions SET watermark = now() - interval '3 min'")
    api.db.execute(
        "INSERT INTO overflow SELECT job_id, scheduled_at, attempt, 'tocsin.default', 'http', 'slow.example', now()"
        f" FROM runs WHERE {of_job}",
        ("workers_full",),
    )
    return api


CAUSES = {
    "no_worker": 2,
    "workers_full": 3,
    **dict.fromkeys(("queued", "broker_down", "overlap", "shared_limit", "rate", "upstream", "not_fired"), 1),
}


def test_list_why_and_metric_name_the_same_causes(backlog: Api, other: Api, settings: Settings) -> None:
    page = waiting(backlog)
    assert {count["value"]: count["count"] for count in page["causes"]} == CAUSES
    for run in page["items"]:
        cause = why(backlog, run)
        assert (run["cause"], cause["code"], cause["since"]) == (run["jobName"], run["jobName"], run["since"])
    assert metric(settings) == Counter(("default", run["tier"], run["cause"]) for run in page["items"])
    (team,) = backlog.http.get("/teams").json()["items"]
    assert page["count"] == team["waiting"] == backlog.http.get("/waits").json()["waiting"] == 12
    assert waiting(other)["count"] == 0

    (limited,) = waiting(backlog, cause="shared_limit")["items"]
    assert why(backlog, limited)["detail"] == 'Waiting for a free slot in "db" (7 of 7 in use).'
    backlog.http.put("/maintenance", json={"on": True}).raise_for_status()
    (halted,) = waiting(backlog, cause="maintenance")["items"]
    assert (halted["jobName"], why(backlog, halted)["code"]) == ("not_fired", "maintenance")


def test_list_is_filtered_and_paged_from_the_longest_wait(backlog: Api) -> None:
    def jobs(**query: Any) -> Counter[str]:
        return Counter(run["jobName"] for run in waiting(backlog, **query)["items"])

    assert jobs(cause="rate,overlap") == {"rate": 1, "overlap": 1}
    assert jobs(target="slow.example") == {"workers_full": 3}
    assert jobs(tier="critical") == {"no_worker": 2}
    assert jobs(name="*limit", tier="default") == {"shared_limit": 1}
    assert jobs(tier="critical", target="slow.example") == {}
    assert "not due" in backlog.http.get("/runs/waiting?cause=backoff").text

    first = waiting(backlog, limit=7)
    runs = first["items"] + waiting(backlog, limit=7, cursor=first["nextCursor"])["items"]
    assert runs == waiting(backlog)["items"]
    assert [run["jobName"] for run in runs[:2]] == ["broker_down", "not_fired"]

    backlog.http.post(f"/runs/{waiting(backlog, cause='rate')['items'][0]['runId']}/cancel")
    assert jobs(cause="rate") == {}


def test_large_backlog_hides_no_other_cause_or_tier(api: Api) -> None:
    world = World(api)
    start(api, "overlap", 2, concurrency="queue", tier="critical")
    api.job("many")
    for age in range(1, 6):
        late_run(api.db, "many", world.now() - age * MINUTE, None)
    world.fire()
    page = waiting(api, countLimit=3)
    assert (page["count"], page["complete"]) == (4, False)
    assert {"value": "overlap", "count": 1} in page["causes"]
    page = waiting(api, countLimit=3, tier="critical")
    assert (page["count"], page["complete"]) == (2, True)


@pytest.mark.parametrize(
    ("quota", "words"), [("runsAtOnce", "concurrent runs"), ("runsPerMinute", "runs a minute")]
)
def test_quota_is_the_cause_while_the_key_has_room(api: Api, tmp_path: Path, quota: str, words: str) -> None:
    (policy := tmp_path / "policy.yaml").write_text(f"quotas: {{default: {{{quota}: 1}}}}")
    settings = Settings(database_url=api.url, policy_file=str(policy))
    start(api, "sync", 2, concurrency={"key": "db", "max": 5, "perMinute": 50})
    World(api).fire("default")
    grant(settings)
    with TestClient(create_app(settings), base_url=str(api.http.base_url)) as http:
        (run,) = http.get("/runs/waiting?cause=team_limit").json()["items"]
        (cause,) = http.get(f"/runs/{run['runId']}/why").json()["causes"]
    assert (cause["code"], cause["detail"]) == (
        "team_limit",
        f"The team default has reached its limit of {words}. No worker takes runs of tier default, pool default.",
    )
    assert len(cause["blockedBy"]) == 1
