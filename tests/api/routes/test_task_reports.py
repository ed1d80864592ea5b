"""`POST /task-reports`: leases, deadlines and outcomes of Celery tasks."""

from __future__ import annotations

import pytest

from tests.api.routes.test_callbacks import waiting
from tests.support.api import Api
from tocsin.ids import parse_run_id
from tocsin.store.attempts import reaping
from tocsin.store.shards import connect
from tocsin_api.routes.task_reports import MAX_REPORTS

SUCCESS = {"outcome": {"status": "succeeded"}}


def sent_task(api: Api, name="report", **job):
    run_id, headers = waiting(
        api, name, task={"celery": {"name": name, "completion": "callback"}}, timeout="1h", **job
    )
    return {"runId": run_id, "token": headers["Tocsin-Callback-Token"]}


def state(name, **fields):
    return {
        "progress": {"state": name, "holder": "a", "leaseSec": 600, "hasLease": name != "queued", **fields}
    }


def verdicts(api: Api, task, *reports):
    response = api.http.post("/v1/task-reports", json={"reports": [task | report for report in reports]})
    assert response.status_code == 200, response.text
    return response.json()["verdicts"]


def lease_minutes(api: Api):
    return api.db.execute(
        "SELECT round(extract(epoch FROM lease_expires_at - now()) / 60, -1) FROM runs"
    ).fetchone()[0]


def reap(api: Api, database_url, task):
    api.db.execute("UPDATE runs SET lease_expires_at = now()")
    api.db.execute("UPDATE partitions SET epoch = 1, owner = 'n'")
    with connect(database_url) as conn:
        reaping.reap(conn, {parse_run_id(task["runId"]).partition: 1})
    return api.db.execute("SELECT status, attempt FROM runs").fetchone()


@pytest.mark.parametrize(
    ("reports", "minutes"),
    [
        pytest.param([state("starting")], 10, id="running"),
        pytest.param([state("starting", hasLease=False)], 60, id="pool without leases"),
        pytest.param([state("received", delaySec=1200)], 30, id="waits for its time"),
        pytest.param([state("starting"), state("received", hasLease=False)], 10, id="late receipt"),
        pytest.param(
            [state("starting"), state("queued", delaySec=3600), state("running")], 120, id="late heartbeat"
        ),
        pytest.param(
            [state("starting"), state("starting", holder="b", sequence=1), state("queued")],
            10,
            id="late retry",
        ),
        pytest.param([state("starting"), state("queued"), state("starting", holder="b")], 10, id="requeued"),
    ],
)
def test_lease_follows_the_newest_state(api: Api, reports, minutes):
    verdicts(api, sent_task(api), *reports)
    assert lease_minutes(api) == minutes


def test_second_delivery_begins_only_after_the_lease(api: Api, database_url):
    task, second = sent_task(api), state("starting", holder="b")
    assert verdicts(api, task, state("starting"), second) == ["accepted", "duplicate"]
    assert reap(api, database_url, task) == ("queued", 1)
    assert verdicts(api, task, second, state("running")) == ["accepted", "duplicate"]


def test_second_delivery_gives_a_lease_to_a_task_without_one(api: Api):
    task, heartbeat = sent_task(api), state("running", hasLease=False)
    first, second = (state("starting", holder=holder, hasLease=False) for holder in "ab")
    assert verdicts(api, task, first, second, heartbeat) == ["accepted", "duplicate", "accepted"]
    assert lease_minutes(api) == 10


def test_second_delivery_begins_after_the_heartbeats_of_a_task_without_a_lease(api: Api):
    task = sent_task(api)
    verdicts(api, task, state("starting", hasLease=False))
    api.db.execute("UPDATE runs SET delivery = delivery || jsonb_build_object('aliveUntil', now())")
    assert verdicts(api, task, state("starting", holder="b", hasLease=False)) == ["accepted"]


def test_second_delivery_does_not_begin_after_the_retry_of_the_first(api: Api):
    reports = state("starting"), state("received", holder="b", sequence=1), state("starting", holder="c")
    assert verdicts(api, sent_task(api), *reports) == ["accepted", "accepted", "duplicate"]


@pytest.mark.parametrize(("report", "status"), [(state("running"), "running"), (SUCCESS, "succeeded")])
def test_report_takes_back_the_last_attempt_after_its_lease(api: Api, database_url, report, status):
    task = sent_task(api, retryPolicy={"maxAttempts": 1})
    verdicts(api, task, state("starting"))
    assert reap(api, database_url, task) == ("queued", 1)
    assert verdicts(api, task, report) == ["accepted"]
    assert api.db.execute("SELECT status, attempt FROM runs").fetchone() == (status, 1)


def test_total_time_ends_a_silent_task_and_a_redrive_refuses_its_reports(api: Api, database_url):
    task = sent_task(api, retryPolicy={"total": "2h"})
    verdicts(api, task, state("starting"))
    api.db.execute("UPDATE runs SET started_at = now() - interval '2 h'")
    assert reap(api, database_url, task) == ("failed", 1)
    api.http.post("/dead-letters/redrive", json={"runIds": [task["runId"]]}).raise_for_status()
    assert verdicts(api, task, state("running"), SUCCESS) == ["refused"] * 2


def test_cancelled_run_refuses_the_start(api: Api):
    task = sent_task(api)
    api.http.post(f"/runs/{task['runId']}/cancel", json={}).raise_for_status()
    assert verdicts(api, task, state("starting")) == ["refused"]


def test_invalid_reports_do_not_stop_the_others_of_a_full_request(api: Api):
    task, other = sent_task(api), sent_task(api, "other")
    invalid = [{}, SUCCESS | {"runId": other["runId"]}, SUCCESS | {"token": ""}]
    invalid += [SUCCESS | {"runId": "run"}] * (MAX_REPORTS - 4)
    assert verdicts(api, task, *invalid, SUCCESS) == ["refused"] * (MAX_REPORTS - 1) + ["accepted"]
    assert [api.http.get(f"/runs/{run['runId']}").json()["status"] for run in (task, other)] == [
        "succeeded",
        "running",
    ]


def test_probe_needs_a_token_and_an_outdated_one_changes_nothing(api: Api):
    path, body = f"/v1/runs/{sent_task(api)['runId']}/probe", {"status": "failed"}
    before = api.db.execute("SELECT * FROM runs").fetchall()
    assert api.http.post(path, json=body).json()["code"] == "bad_token"
    assert api.http.post(path, json=body, headers={"Tocsin-Callback-Token": "outdated/0"}).status_code == 204
    assert api.db.execute("SELECT * FROM runs").fetchall() == before
