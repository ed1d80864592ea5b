"""Jobs that run after others: each run waits for the upstream runs of its period, and starts exactly once."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from beatshard.services.dependencies import UpstreamWatcher
from tests.api.teams import OTHER_TEAM, colliding_name, listed
from tests.support.api import TASK, Api, problem
from tests.support.node_and_worker import MINUTE, World
from tests.support.run_states import set_status
from tocsin.clock import now
from tocsin.ids import partition_of_name
from tocsin.model.template import NoUpstreamError, fill_body
from tocsin.store.attempts.records import Ending
from tocsin.store.dependencies import states, waits
from tocsin.store.runs.output import Output
from tocsin.store.shards import connect
from tocsin.store.triggers import partitions
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache

HOUR, DAY = timedelta(hours=1), timedelta(days=1)


class Pipeline:
    """A node that owns the partitions of a few jobs, without its threads."""

    def __init__(self, api: Api, settings: Any) -> None:
        self.api, self.settings = api, settings
        self.db = connect(api.url)
        self.node = UpstreamWatcher([], settings)
        self.owned: dict[int, int] = {}
        self.day = now().replace(hour=0, minute=0, second=0, microsecond=0) - DAY
        self.take("any")  # a live node of this release

    def take(self, name: str) -> None:
        taken = partitions.acquire(self.db, [partition_of_name("default", name)], "beat-1")
        self.owned |= {partition.partition: partition.epoch for partition in taken}

    def job(self, name: str, hours: list[int], *, owned: bool = True, **more: Any) -> None:
        """Create a job that is due at these hours of yesterday."""
        if owned:
            self.take(name)
        bounds = {"start": self.day.isoformat(), "end": (self.day + 23 * HOUR).isoformat()}
        schedule = {"cron": f"0 {','.join(map(str, hours))} * * *", **bounds}
        more = {"catchUp": "all", **more}
        answer = self.api.http.post("/jobs", json={"name": name, "task": TASK, "schedule": schedule, **more})
        assert answer.status_code == 201, answer.text

    def round(self) -> int:
        """Fire due triggers and settle waiting runs, as a node does every second; return the number settled."""
        while fire(self.db, PlanCache(), self.owned, limit=100).due:
            pass
        self.db.execute("UPDATE upstream_waits SET look_at = look_at - %s", (waits.MAX_PAUSE,))
        loop: Any = SimpleNamespace(shard=self.settings.shards.shards[0], epochs=self.owned)
        return self.node.settle_waits(loop)

    def end(self, name: str, hour: int, status: str = "succeeded", output: bytes | None = None) -> None:
        """End yesterday's run of that hour, as a worker does."""
        done = self.db.execute(
            f"{set_status(status)}, output = %s FROM jobs j WHERE j.job_id = runs.job_id AND j.name = %s"
            " AND runs.scheduled_at = %s",
            (output, name, self.day + hour * HOUR),
        )
        assert done.rowcount == 1

    def run(self, name: str, hour: int) -> dict[str, Any]:
        at = (self.day + hour * HOUR).isoformat()
        items = self.api.http.get(f"/jobs/name:{name}/occurrences", params={"from": at, "to": at}).json()[
            "items"
        ]
        run: dict[str, Any] = self.api.http.get(f"/runs/{items[0]['runId']}").json()
        return run


@pytest.fixture
def pipeline(api: Api, settings: Any) -> Iterator[Pipeline]:
    pipeline = Pipeline(api, settings)
    yield pipeline
    pipeline.db.close()


@pytest.mark.slow
def test_run_waits_for_all_upstream_runs_of_its_period(pipeline: Pipeline) -> None:
    pipeline.job("extract", [0, 1, 2])
    pipeline.job("rates", [2])
    body = {"http": {"url": "http://127.0.0.1:1/", "json": {"file": "{{ upstream.extract.output }}"}}}
    pipeline.job("load", [3], after=["extract", "rates"], task=body)
    assert pipeline.round() == 0
    waiting = pipeline.run("load", 3)
    assert (waiting["status"], waiting["reason"]) == ("scheduled", "upstream")
    assert [upstream["job"] for upstream in waiting["upstreams"]] == ["extract", "rates"]
    why = pipeline.api.http.get(f"/runs/{waiting['runId']}/why").json()
    assert [cause["detail"] for cause in why["causes"]] == [
        f"The run waits: {name} has not ended for this period." for name in ("extract", "rates")
    ]
    for hour in (0, 1):
        pipeline.end("extract", hour)
    pipeline.end("rates", 2)
    assert pipeline.round() == 0  # extract runs three times a day
    pipeline.end("extract", 2, output=b"s3://a/b")
    assert pipeline.round() == 1
    assert pipeline.round() == 0
    released = pipeline.run("load", 3)
    assert (released["status"], released["attempt"], released["reason"]) == ("queued", 1, None)
    assert released["upstreams"][0] == {
        "job": "extract", "runId": pipeline.run("extract", 2)["runId"], "status": "succeeded",
    }  # fmt: skip
    page = pipeline.api.http.get(f"/ui/runs/{released['runId']}").text
    assert "Runs after" in page
    assert released["upstreams"][0]["runId"] in page
    ((stored,),) = pipeline.api.rows(
        "SELECT upstreams FROM runs WHERE upstreams IS NOT NULL AND status = 'queued'"
    )
    assert stored[0]["output"] == "s3://a/b"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("when", "outcome", "starts"),
    [
        ("success", "failed", False),
        ("success", "cancelled", False),
        ("ended", "failed", True),
        ("success", "running", False),
        ("ended", "running", False),
    ],
)
def test_outcomes_decide(pipeline: Pipeline, when: str, outcome: str, starts: bool) -> None:
    pipeline.job("extract", [2])
    pipeline.job("load", [3], after={"jobs": ["extract"], "when": when})
    pipeline.round()
    pipeline.end("extract", 2, outcome)
    assert pipeline.round() == starts
    if not starts:
        pipeline.end("extract", 2)  # after a redrive
        assert pipeline.round() == 1


def test_time_that_is_not_fired_yet_counts(pipeline: Pipeline) -> None:
    pipeline.job("extract", [1, 2], owned=False)  # its node is down
    pipeline.job("load", [3], after={"jobs": "extract", "when": "ended"})
    assert pipeline.round() == 0
    pipeline.take("extract")
    assert pipeline.round() == 0
    pipeline.end("extract", 1)
    pipeline.end("extract", 2)
    assert pipeline.round() == 1


@pytest.mark.slow
def test_without_upstream_times_in_the_period_the_last_one_before_counts(pipeline: Pipeline) -> None:
    pipeline.job("extract", [2])
    pipeline.job("load", [3, 4], after="extract")
    pipeline.round()
    pipeline.end("extract", 2, "failed")
    assert pipeline.round() == 0
    pipeline.end("extract", 2)
    assert pipeline.round() == 2


def test_skipped_time_is_covered_by_a_later_success(pipeline: Pipeline) -> None:
    pipeline.job("extract", [1, 2])
    pipeline.job("load", [3], after="extract")
    pipeline.round()
    pipeline.end("extract", 1)
    pipeline.end("extract", 2, "skipped")
    assert pipeline.round() == 0
    pipeline.end("extract", 1, "skipped")
    pipeline.end("extract", 2)
    assert pipeline.round() == 1


@pytest.mark.slow
def test_run_that_waited_too_long_is_skipped_with_the_reason(pipeline: Pipeline) -> None:
    pipeline.job("extract", [2])
    pipeline.job("load", [3], after={"jobs": "extract", "wait": "6h"})
    pipeline.round()
    pipeline.end("extract", 2, "failed")
    assert pipeline.round() == 0
    pipeline.db.execute("UPDATE upstream_waits SET give_up_at = now()")
    assert pipeline.round() == 1
    run = pipeline.run("load", 3)
    assert (run["status"], run["reason"]) == ("skipped", "upstream")
    assert run["error"] == "waited too long: extract failed for this period"
    answer = pipeline.api.http.get("/jobs/name:load/why", params={"at": run["nominalTime"]}).json()
    assert answer["code"] == "upstream"


@pytest.mark.slow
def test_runs_that_wait_for_long_do_not_hold_up_others(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waits, "MAX_WAITS", 1)  # examined in one round
    pipeline.job("extract", [2])
    pipeline.job("rates", [2])
    pipeline.job("load", [3], after="extract")
    pipeline.job("report", [4], after="rates")
    pipeline.round()
    pipeline.end("rates", 2)
    assert [pipeline.round() for _ in range(3)].count(1) == 1
    pipeline.end("extract", 2)
    assert [pipeline.round() for _ in range(3)].count(1) == 1


@pytest.mark.slow
def test_limits_apply_after_the_wait_and_two_nodes_start_one_run(pipeline: Pipeline) -> None:
    pipeline.job("extract", [2])
    pipeline.job("load", [3], after="extract", concurrency="skip")
    pipeline.round()
    pipeline.end("extract", 2)
    (wait,) = waits.open_waits(pipeline.db, list(pipeline.owned))
    ended = [
        (wait, list(states.read(pipeline.settings.shards, "default", "extract", [wait.period]).values()))
    ]
    epoch = pipeline.owned[wait.partition]
    with connect(pipeline.api.url) as other:
        assert waits.settle(other, epoch, ended).changed == 1
        assert waits.settle(pipeline.db, epoch, ended).changed == 0
        assert waits.settle(other, epoch - 1, ended).fenced == [wait.partition]
    assert pipeline.api.rows("SELECT kind, limited FROM triggers WHERE kind = 'run'") == [("run", True)]
    pipeline.round()
    assert pipeline.run("load", 3)["status"] == "queued"


@pytest.mark.slow
def test_refusals(pipeline: Pipeline) -> None:
    http = pipeline.api.http
    pipeline.job("extract", [2])
    pipeline.job("load", [3], after="extract")

    def refused(answer: Any) -> str:
        return str(problem(answer, 422, "validation")["errors"][0]["detail"])

    assert (
        refused(http.post("/jobs", json={"name": "a", "task": TASK, "after": "extract"}))
        == "after needs a schedule"
    )
    circle = "after forms a circle: extract → load → extract"
    assert refused(http.patch("/jobs/name:extract", json={"after": "load"})) == circle
    body = {"http": {"url": "http://127.0.0.1:1/", "body": "{{ upstream.rates.output }}"}}
    unknown = http.patch("/jobs/name:load", json={"task": body})
    assert refused(unknown) == "the task uses the output of rates, which is not in after"
    assert (
        problem(http.delete("/jobs/name:extract"), 409, "job_in_use")["detail"] == "load runs after extract"
    )
    assert http.delete("/jobs/name:extract?force=true").status_code == 204
    job = http.get("/jobs/name:load").json()
    assert job["after"] == {"jobs": ["extract"], "when": "success", "waitSec": 86400}
    assert [warning["code"] for warning in job["warnings"]] == ["upstream_missing"]
    assert http.patch("/jobs/name:load", json={"after": None}).status_code == 200
    assert pipeline.api.rows("SELECT count(*) FROM upstream_uses") == [(0,)]
    assert "after" not in http.get("/jobs/name:load").json()


@pytest.mark.slow
def test_apply_removes_a_job_only_if_no_other_runs_after_it(pipeline: Pipeline) -> None:
    http = pipeline.api.http
    for name, after in (("extract", None), ("load", "extract"), ("report", "load")):
        pipeline.job(name, [2], after=after)

    def applied(**body: Any) -> Any:
        return http.post("/jobs/apply", json=body)

    load = {"name": "load", "task": TASK, "schedule": {"cron": "0 3 * * *"}}
    for body in (
        {"remove": ["extract"]},
        {"remove": ["extract"], "jobs": [{"job": {**load, "after": "extract"}, "version": 1}]},
        {"remove": ["extract"], "jobs": [{"job": load, "version": 1}]},  # keeps `after`
    ):
        assert problem(applied(**body), 409, "job_in_use")["detail"] == "load runs after extract"
    assert (
        applied(remove=["extract"], jobs=[{"job": {**load, "after": None}, "version": 1}]).json()["removed"]
        == 1
    )
    assert applied(remove=["load", "report"]).json()["removed"] == 2


def _body(upstreams: Any) -> str:
    """Return the body that a worker would send for a run with these upstream records."""
    return fill_body("{{ upstream.extract.output }}", {each["job"]: each for each in upstreams or ()}, str)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "truncated"), [(1001, False), (1001, True), (4096, False), (4097, False)])
def test_output_is_passed_on_whole_or_refused(api: Api, size: int, truncated: bool) -> None:
    world = World(api)
    at = world.now() - 2 * MINUTE
    extract = api.job("extract", schedule={"at": at.isoformat()})["jobId"], at
    load, _ = world.due(after="extract")
    world.fire()
    output = Output(content=b"x" * size, content_type="text/plain", size=size, truncated=truncated)
    world.work(extract, Ending.SUCCEEDED, output=output)
    (wait,) = waits.open_waits(world.db, list(world.owned))
    (state,) = states.read(world.shards, "default", "extract", [wait.period]).values()
    waits.settle(world.db, world.owned[wait.partition], [(wait, [state])])
    world.fire()
    (claimed,) = world.finish_all(load)
    if size <= 4096 and not truncated:
        assert _body(claimed.upstreams) == "x" * size
    else:
        with pytest.raises(NoUpstreamError, match="the output of extract has more than 4096 bytes"):
            _body(claimed.upstreams)


@pytest.mark.slow
def test_backfills_and_retries_get_the_output_of_their_period(pipeline: Pipeline, api: Api) -> None:
    world = World(api)
    pipeline.owned = world.owned
    pipeline.job("extract", [2, 4], owned=False)
    pipeline.round()
    pipeline.end("extract", 2, output=b"first")
    pipeline.end("extract", 4, "failed", output=b"an error page")
    load = api.job("load", schedule="0 3,5 * * *", after="extract")["jobId"]
    api.http.post(f"/jobs/{load}/backfills", json={"from": f"{pipeline.day:%F}"}).raise_for_status()
    assert world.step() == 2
    first, second = world.finish_all(load)
    assert _body(first.upstreams) == "first"
    with pytest.raises(NoUpstreamError, match="but extract failed for this period"):
        _body(second.upstreams)
    api.http.post(f"/runs/{first.lease.key}/retry").raise_for_status()
    api.http.post(f"/jobs/{load}/runs").raise_for_status()
    world.fire()
    retried, manual = world.finish_all(load)
    assert _body(retried.upstreams) == "first"
    with pytest.raises(NoUpstreamError, match="tocsin job run JOB --for TIME"):
        _body(manual.upstreams)


def test_upstream_job_without_a_schedule_is_a_warning(api: Api) -> None:
    api.job("hook", schedule=None)
    (warning,) = api.job("load", schedule="0 3 * * *", after="hook")["warnings"]
    assert warning["detail"].startswith("hook has no schedule")


def test_dependencies_stay_within_a_team(api: Api, other: Api) -> None:
    extract, load = colliding_name("extract"), colliding_name("load")
    other.job(extract, schedule="@daily")
    other.job(load, schedule="@daily", after=[extract])
    api.job(extract, schedule="@daily", after=[load])  # a circle only together with the other team's jobs
    path = f"/jobs/name:{extract}/dependencies"
    assert listed(api, path, "jobId", "upstream") == [None]
    assert listed(api, path, "jobId", "downstream") == []
    assert api.http.delete(f"/jobs/name:{extract}").status_code == 204
    problem(other.http.delete(f"/jobs/name:{extract}"), 409, "job_in_use")


@pytest.mark.slow
def test_run_waits_for_the_upstream_job_of_its_own_team(pipeline: Pipeline, other: Api) -> None:
    extract, load = colliding_name("extract"), colliding_name("load")
    pipeline.job(extract, [1])
    pipeline.job(load, [2], after=[extract])
    other.job(
        load,
        schedule={"at": (pipeline.day + 2 * HOUR).isoformat()},
        after=[extract],
        catchUp={"mode": "all", "window": "72h"},
    )
    assert pipeline.round() == 0
    pipeline.end(extract, 1)
    assert pipeline.round() == 1
    assert pipeline.api.rows("SELECT namespace FROM upstream_waits") == [(OTHER_TEAM,)]
