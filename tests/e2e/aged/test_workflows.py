"""Workflows that began on many past days are listed, found, described and moved to releases."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from tests.api.teams import listed, start_workflow
from tests.platform.store.calls import as_worker
from tests.support.api import Api, problem
from tests.support.databases import scalar
from tests.support.simulated_workflows import activity, child, key_from
from tocsin.clock import to_micros
from tocsin.ids import RunKey, own_run
from tocsin.model.release import Release, Releases
from tocsin.store.schema import days, live_runs
from tocsin.store.workflows import pins, release_needs, streams

pytestmark = pytest.mark.slow
AGES = range(5, 395, 6)  # more days than a transaction may lock
_COPY_JOB = """
INSERT INTO jobs SELECT (jsonb_populate_record(j, jsonb_build_object('job_id', %(own)s, 'deleted_at', now()))).*
FROM jobs j WHERE job_id = %(job)s ON CONFLICT DO NOTHING
"""


class Past:
    """Writer of workflows on past days."""

    def __init__(self, api: Api) -> None:
        self.api, self.db, self.now = api, api.db, datetime.now(UTC)
        live_runs.maintain(self.db)

    def ago(self, age: int) -> datetime:
        return self.now - timedelta(days=age)

    def insert(self, table: str, key: RunKey, **values: Any) -> None:
        row = {"partition_id": key.partition, "job_id": key.job_id, "scheduled_at": key.scheduled_at} | values
        self.db.execute(
            f"INSERT INTO {table} ({', '.join(row)}) VALUES ({', '.join(['%s'] * len(row))})",
            [*row.values()],
        )

    def insert_run(self, key: RunKey, status: str, **values: Any) -> RunKey:
        row = {"origin": "manual", "task_kind": "workflow", "created_at": key.scheduled_at} | values
        end = None if status == "scheduled" else row["created_at"]
        self.insert(
            "runs", key, status=status, attempt=3, job_version=1, tier="default", finished_at=end, **row
        )
        return key

    def run(self, of_job: RunKey, age: int, status: str, **values: Any) -> RunKey:
        return self.insert_run(RunKey(of_job.job_id, to_micros(self.ago(age))), status, **values)

    def start(self, name: str, age: int, status: str = "scheduled", **values: Any) -> RunKey:
        """Start a workflow, and move it with its job into the past."""
        new = key_from(start_workflow(self.api, name))
        self.db.execute(
            f"DELETE FROM {days.name_of('runs', days.day_of(new.scheduled_at))} WHERE job_id = %s",
            (new.job_id,),
        )
        for table in ("triggers", "workflows"):
            self.db.execute(f"DELETE FROM {table} WHERE job_id = %s", (new.job_id,))
        for table in ("jobs", "workflow_jobs"):
            self.db.execute(
                f"UPDATE {table} SET created_at = %s WHERE job_id = %s", (self.ago(age), new.job_id)
            )
        key = self.run(new, age, status, **values)
        self.insert("workflow_events", key, number=1, kind="started", at=key.scheduled_at, data="{}")
        return key

    def declare(self, key: RunKey) -> None:
        self.db.execute("UPDATE workflow_jobs SET sort = 'job' WHERE job_id = %s", (key.job_id,))

    def request(
        self, parent: RunKey, definition: dict[str, Any], status: str, link: str = "of", **values: Any
    ) -> RunKey:
        """Insert the first activity or child of a workflow."""
        key = own_run(parent, 1)
        self.add_hidden_job(parent)
        own = definition | {
            "seq": 1,
            link: {"job": str(parent.job_id), "at": parent.scheduled_at.isoformat()},
        }
        (kind,) = definition["task"]
        return self.insert_run(key, status, origin="workflow", task_kind=kind, own=Jsonb(own), **values)

    def add_hidden_job(self, parent: RunKey) -> None:
        own = own_run(parent, 0).job_id
        self.db.execute(_COPY_JOB, {"own": own, "job": parent.job_id})
        self.db.execute("INSERT INTO workflow_jobs VALUES (%s, %s, 'hidden')", (parent.partition, own))

    def pages(self, **query: Any) -> list[dict[str, Any]]:
        items = []
        while True:
            page = self.api.http.get("/workflows", params=query).raise_for_status().json()
            items += page["items"]
            if not page["nextCursor"]:
                return items
            query["cursor"] = page["nextCursor"]

    def ids(self, **query: Any) -> list[str]:
        return [item["workflowId"] for item in self.pages(**query)]

    def counts(self) -> dict[str, int]:
        counts = self.api.http.get("/workflow-counts").raise_for_status().json()
        assert all(total["complete"] for total in counts.values())
        return {state: total["count"] for state, total in counts.items()}

    def describe(self, workflow: Any) -> dict[str, Any]:
        return dict(self.api.http.get(f"/workflows/{workflow}/description").raise_for_status().json())


def _release(name: str) -> Release:
    return Release(
        name=name, pools=frozenset(["default"]), functions=frozenset(["shop.pay"]), created_at=datetime.now(UTC),
        activated_at=None, workers=1,
    )  # fmt: skip


@pytest.fixture
def past(api: Api) -> Past:
    return Past(api)


@pytest.mark.gate
@pytest.mark.long
def test_live_workflows_of_many_days(past: Past, api: Api) -> None:
    past.now = past.ago(1).replace(hour=23, minute=30)  # their activities may be in the next day
    keys = [past.start(f"live-{age}", age, release="v1" if age % 4 == 1 else None) for age in AGES]
    for key in keys:
        failing = past.request(key, activity(), "scheduled")
        past.insert("attempts", failing, attempt=3, finished_at=past.now, reason="raised", error="down")
    names = [f"live-{age}" for age in AGES]
    assert past.ids(limit=100) == past.ids(status="scheduled", limit=30) == names
    assert [(item["workflowId"], item["problem"]) for item in past.pages(stuck=True, limit=100)] == [
        (name, "shop.charge failed 3 times: down") for name in names
    ]
    assert past.counts() == {"running": len(keys), "stuck": len(keys), "failed": 0, "cancelled": 0}
    assert past.describe(names[-1])["waitsFor"] == "activity shop.charge (attempt 4)"
    api.http.get(f"/workflows/{names[-1]}/timeline").raise_for_status()
    problem(
        api.http.post("/workflows", json={"workflow": "shop.pay", "id": names[-1]}), 409, "workflow_id_taken"
    )
    problem(api.http.post(f"/workflows/{names[-1]}/retry-now"), 409, "no_backoff")

    chunks = [streams.Chunk(key=key, at=past.now, values=[str(key)]) for key in keys]
    as_worker(api.url, streams.write, chunks)
    pages = as_worker(api.url, streams.read_all, [streams.Position(key, 0, "default") for key in keys[::-1]])
    assert [item.value for page in pages for item in page.items] == [str(key) for key in keys[::-1]]

    guardian = _release("v0")
    with api.db.transaction():
        usage = {
            need.release: need.total for need in release_needs.of_shard(api.db, Releases([guardian]), [])
        }
    assert usage == {"v1": 33, "v0": 32}


def test_job_whose_workflows_began_on_many_days_is_paused_resumed_and_deleted(past: Past, api: Api) -> None:
    job = {"name": "billing", "schedule": "@yearly", "task": {"workflow": {"name": "shop.subscribe"}}}
    api.http.post("/jobs", json=job).raise_for_status()
    of_job = RunKey(scalar(api.db, "SELECT job_id FROM jobs"), 0)
    for age in AGES:
        past.run(of_job, age, "scheduled", origin="schedule", reason="sleeping", started_at=past.ago(age))
    unbegun = past.run(of_job, 100, "scheduled", origin="schedule")
    past.insert("triggers", unbegun, fire_at=past.now, kind="run", job_version=1)

    def reason() -> str | None:
        return api.http.get(f"/runs/{unbegun}").json()["reason"]

    paused = api.http.post("/jobs/name:billing/pause").raise_for_status().json()
    assert f"{len(AGES)} runs" in str(paused["warnings"])
    assert reason() == "job_paused"
    api.http.post("/jobs/name:billing/resume").raise_for_status()
    assert reason() is None
    api.http.delete("/jobs/name:billing").raise_for_status()
    assert reason() == "job_deleted"
    assert scalar(api.db, "SELECT count(*) FROM live_runs") == len(AGES)


@pytest.mark.long
def test_ended_workflows_of_many_days(past: Past, api: Api) -> None:
    statuses = {f"ended-{age}": ("failed", "succeeded", "cancelled")[n % 3] for n, age in enumerate(AGES)}
    keys = [past.start(name, age, status) for (name, status), age in zip(statuses.items(), AGES, strict=True)]
    api.job("never-run", task={"workflow": {"name": "shop.pay"}})
    assert past.ids(limit=100) == list(statuses)
    for status in ("failed", "succeeded"):
        assert past.ids(status=status, limit=9) == [name for name in statuses if statuses[name] == status]
    assert past.ids(**{"from": past.ago(30).isoformat(), "to": past.ago(12).isoformat()}) == [
        "ended-17", "ended-23", "ended-29",
    ]  # fmt: skip
    assert past.counts() == {"running": 0, "stuck": 0, "failed": 22, "cancelled": 21}
    assert api.http.get(f"/workflows/ended-{AGES[-1]}").json()["runId"] == str(keys[-1])
    preview = api.http.post("/runs/retry-preview", json={"runs": [*map(str, keys)]})
    assert preview.json() == {"workflows": len(keys), "finished": {}}


@pytest.mark.gate
@pytest.mark.long
def test_runs_on_distant_days_are_compared(past: Past, api: Api) -> None:
    repaired = past.start("repaired", 300, "failed")
    past.request(repaired, child(), "failed")
    second = past.run(
        repaired, 200, "cancelled", rerun_of=repaired.scheduled_at, stands_for=repaired.scheduled_at
    )
    third = past.run(
        repaired, 100, "succeeded", rerun_of=second.scheduled_at, stands_for=repaired.scheduled_at
    )
    past.request(past.start("unrepaired", 310, "failed"), child(), "failed")
    past.request(past.start("subscription", 320), child(), "failed", created_at=past.ago(1))
    redriven = past.start("redriven", 330, "failed")
    past.run(redriven, 50, "failed")  # not listed: the ID selects the live run
    api.db.execute(
        "UPDATE runs SET status = 'scheduled', finished_at = NULL, past_attempts = 1 WHERE scheduled_at = %s",
        (redriven.scheduled_at,),
    )
    overtaken = past.start("declared", 340)
    past.declare(overtaken)
    past.run(overtaken, 60, "succeeded")
    detached = past.request(past.start("parent", 350, "succeeded"), child(), "failed", link="parent")
    past.request(detached, child(), "failed")
    own = child(
        seq=1,
        parent={
            "job": str(key_from(api.http.get("/workflows/parent").json()["runId"]).job_id),
            "at": past.ago(350).isoformat(),
        },
    )
    own["task"]["workflow"]["runId"] = str(detached)
    continued = past.run(own_run(detached, 0), 70, "succeeded", origin="workflow", own=Jsonb(own))

    assert past.ids(status="failed", limit=1) == [
        "subscription/1",
        "unrepaired/1",
        "unrepaired",
    ]
    assert past.counts() == {"running": 3, "stuck": 0, "failed": 3, "cancelled": 0}
    assert past.ids(status="scheduled") == ["subscription", "redriven", str(overtaken)]
    assert [(item["workflowId"], item["status"]) for item in past.pages(limit=3)] == [
        ("subscription/1", "failed"), ("declared", "succeeded"), ("parent/1", "succeeded"), ("repaired", "succeeded"),
        ("unrepaired/1", "failed"), ("unrepaired", "failed"), ("subscription", "scheduled"), ("redriven", "scheduled"),
        (str(overtaken), "scheduled"), ("parent", "succeeded"),
    ]  # fmt: skip
    assert listed(api, f"/workflows?parent={repaired}", "workflowId") == [f"{repaired}/1"]
    for workflow_id, key in {
        f"repaired@{repaired}": third,
        "redriven": redriven,
        "parent%2F1": continued,
    }.items():
        assert api.http.get(f"/workflows/{workflow_id}").json()["runId"] == str(key)


def test_new_workflow_is_found_before_the_horizon_is_moved(api: Api) -> None:
    run_id = start_workflow(api, "order")
    assert api.http.get("/workflows/order").json()["runId"] == run_id
    problem(
        api.http.post("/workflows", json={"workflow": "shop.pay", "id": "order"}), 409, "workflow_id_taken"
    )


def test_histories_and_releases_of_many_days(past: Past, api: Api) -> None:
    keys = [past.start(f"live-{age}", age, release="v1", reason="handed_over") for age in AGES]
    page = api.http.get("/workflow-histories?limit=100").raise_for_status().json()
    assert [(item["runId"], len(item["events"])) for item in page["items"]] == [(str(key), 1) for key in keys]
    release = _release("v2")
    with api.db.transaction():
        assert pins.move(api.db, "default", release, {keys[0]: 1, keys[-1]: 1, keys[1]: 0}) in (
            [keys[0], keys[-1]], [keys[-1], keys[0]],
        )  # fmt: skip
    for group in pins.unbegun_days(api.db, ["v1"]):
        with api.db.transaction():
            pins.free_unbegun(api.db, ["v1"], group)
    assert dict(api.rows("SELECT release, count(*) FROM live_runs GROUP BY 1")) == {
        "v2": 2,
        None: len(keys) - 2,
    }
