"""Each option of a start has its effect in each way of starting. `pytest -v` prints the table."""

from __future__ import annotations

from datetime import timedelta
from itertools import cycle
from typing import Any

import pytest

from tests.support.families import Families
from tests.support.patience import PATIENCE, eventually
from tocsin import ids
from tocsin.client import RefusedError, WorkflowFailedError
from tocsin.clock import now
from tocsin.store.shards import connect, parse_shards
from tocsin.workflows.options import StartOptions
from workflows import families as code


class ByClient:
    """Way of starting `probe`. Each start has the same ID, unless the way has none of its own."""

    def __init__(self, world: Families) -> None:
        self.world, self.client = world, world.client

    def start(self, behaviour: str, **options: Any) -> Any:
        """Return the new run, or None if the start is refused."""
        options.setdefault("id", self.world.remote_id)
        try:
            return self._start(behaviour, **options)
        except RefusedError as error:
            if error.code not in ("workflow_id_taken", "run_exists"):
                raise
            return None

    def _start(self, behaviour: str, **options: Any) -> Any:
        return self.client.start_workflow(code.probe.with_args(self.world.tag, behaviour), **options)


class ByObject(ByClient):
    def _start(self, behaviour: str, id: str, **options: Any) -> Any:
        return self.client.start_workflow(
            code.probe.with_options(workflow_id=id, **options), self.world.tag, behaviour
        )


class AsChild(ByClient):
    """Child with an ID of the team."""

    def _options(self, id: str, **options: Any) -> dict[str, Any]:
        return {"workflow_id": id, **options}

    def _start(self, behaviour: str, **options: Any) -> Any:
        parent = self.client.start_workflow(
            code.parent, "probe", self._options(**options), self.world.tag, behaviour
        )

        def started() -> Any:
            has_ended = self.client.workflow(parent.run_id).final
            children = [*self.client.workflows(parent=parent.run_id)]
            has_id = children and (children[0].workflow_id == options["id"] or type(self) is not AsChild)
            return children[:1] if has_id else [None] * has_ended

        (child,) = eventually(started)
        if child is None:
            assert parent.result()[0] == "workflow_id_taken"
        return child and self.client.workflow(child.run_id)


class AsChildBelowParent(AsChild):
    """Child whose ID is below that of its parent. The rules for IDs need an ID of the team."""

    def _start(self, behaviour: str, **options: Any) -> Any:
        has_rules = options.keys() & {"if_running", "if_ended"}
        return (AsChild(self.world)._start if has_rules else super()._start)(behaviour, **options)

    def _options(self, **options: Any) -> dict[str, Any]:
        return options


class ByJob(ByClient):
    """Job, which has its own words for when a run starts: overlap policy, scheduled time and schedule."""

    def _start(self, behaviour: str, id: str, **options: Any) -> Any:
        task = {
            "name": code.probe.name,
            "args": [self.world.tag, behaviour],
            "context": options.pop("context", {}),
        }
        if_running, if_ended = options.pop("if_running", None), options.pop("if_ended", None)
        job = {
            "name": id.replace(":", "-"),
            "task": {"workflow": task},
            "concurrency": "skip" if if_running else "allow",
        }
        if delay := options.pop("delay", None):
            job["schedule"] = {"at": (now() + timedelta(seconds=int(delay[:-1]))).isoformat()}
        self.client.apply([job | options])
        if delay:
            return self.client.workflow(job["name"], wait_timeout=PATIENCE)
        time = now().replace(hour=0, minute=0, second=0, microsecond=0) if if_ended else None
        run = self.client.start_run(job["name"], nominal_time=time)
        eventually(
            lambda: (
                not if_running
                or self.client.run(run.run_id).status != "scheduled"
                or self.client.run(run.run_id).attempt
            )
        )
        return None if self.client.run(run.run_id).status == "skipped" else self.client.workflow(run.run_id)


def _stored(way: ByClient, run: Any, expression: str) -> Any:
    """Return a value of the run `r` and its job `j`, which workers and queues use."""
    key = ids.parse_run_id(run.run_id)
    with connect(parse_shards(way.database_url).shard_of(key.partition).url) as conn:
        query = f"SELECT {expression} FROM runs r JOIN jobs j USING (job_id) WHERE job_id = %s AND scheduled_at = %s"
        return conn.execute(query, (key.job_id, key.scheduled_at)).fetchone()[0]


def check_routing(way: ByClient, name: str, value: str, expression: str) -> None:
    """The test environment has no workers to choose from, and only accepts these options."""
    run = way.start("report", **{name: value})
    assert run.wait(PATIENCE).status == "succeeded"
    assert way.world.environment or _stored(way, run, expression) == value


def check_id(way: ByClient) -> None:
    run = way.start("report")
    name = way.world.remote_id.replace(":", "-") if isinstance(way, ByJob) else way.world.remote_id
    (listed,) = (item for item in way.client.workflows(code.probe) if item.run_id == run.run_id)
    assert listed.workflow_id.removeprefix(f"{listed.parent_id}/") == name
    assert way.client.workflow(listed.workflow_id).run_id == run.run_id


def check_if_running(way: ByClient) -> None:
    first = way.start("wait", if_running="fail")
    way.world.wait_for("begun")
    assert way.start("wait", if_running="fail") is None
    if not isinstance(way, ByJob):
        assert way.start("wait", if_running="use").run_id == first.run_id
        assert way.start("report", if_running="terminate").wait(PATIENCE).status == "succeeded"
        assert first.wait(PATIENCE).status == "cancelled"


def check_if_ended(way: ByClient) -> None:
    assert way.start("report", if_ended="refuse").wait(PATIENCE).status == "succeeded"
    assert way.start("report", if_ended="refuse") is None


def check_labels(way: ByClient) -> None:
    run = way.start("report", labels={"customer": way.world.tag})
    assert [item.run_id for item in way.client.workflows(labels={"customer": way.world.tag})] == [run.run_id]


def check_context(way: ByClient) -> None:
    assert way.start("report", context={"tenant": "7"}).result(PATIENCE)["context"] == {"tenant": "7"}


def check_timeout(way: ByClient) -> None:
    with pytest.raises(WorkflowFailedError, match="has not ended within the timeout"):
        way.start("wait", timeout="500ms").result(PATIENCE)


def check_retry_policy(way: ByClient) -> None:
    way.start("fail once", retry_policy={"maxAttempts": 2, "initial": "100ms"}).result(PATIENCE)
    assert way.world.ledger.lines() == ["begun", "begun", "ended"]


def check_concurrency(way: ByClient) -> None:
    limit = {"key": way.world.tag, "max": 1} | ({"overlap": "queue"} if isinstance(way, ByJob) else {})
    for run in [way.start("pause", id=f"{way.world.tag}-{number}", concurrency=limit) for number in range(2)]:
        run.result(PATIENCE)
    assert way.world.ledger.lines() == ["begun", "ended"] * 2


def check_delay(way: ByClient) -> None:
    requested = way.world.environment.now if way.world.environment else now()
    # The time of a schedule has whole seconds.
    assert way.start("report", delay="2s").result(PATIENCE)["began"] >= int(requested.timestamp()) + 2


CHECKS = {
    "id": check_id,
    "if_running": check_if_running,
    "if_ended": check_if_ended,
    "labels": check_labels,
    "context": check_context,
    "timeout": check_timeout,
    "retry_policy": check_retry_policy,
    "concurrency": check_concurrency,
    "delay": check_delay,
    "pool": lambda way: check_routing(way, "pool", "gpu", "coalesce(r.own ->> 'pool', j.pool)"),
    "tier": lambda way: check_routing(way, "tier", "batch", "r.tier"),
    "owner": lambda way: check_routing(way, "owner", "billing", "coalesce(r.own ->> 'owner', j.owner)"),
}
WAYS = {
    "client": ByClient,
    "object": ByObject,
    "child": AsChildBelowParent,
    "child with workflow_id": AsChild,
}


def test_table_has_all_options() -> None:
    assert CHECKS.keys() == {"id", *(name.removesuffix("_sec") for name in StartOptions.model_fields)}


@pytest.mark.slow
@pytest.mark.ci_cases(
    *(f"{way}-{option}" for way, option in zip(cycle([*WAYS, "job"]), [*CHECKS] * 2, strict=False))
)
@pytest.mark.parametrize("option", CHECKS)
@pytest.mark.parametrize("way", [*WAYS, "job"])
def test_option_in_an_installation(
    families_in_installation: Families, installation, way: str, option: str
) -> None:
    starter = (WAYS | {"job": ByJob})[way](families_in_installation)
    starter.database_url = installation.platform.database_url
    CHECKS[option](starter)


@pytest.mark.parametrize("option", CHECKS)
@pytest.mark.parametrize("way", WAYS)
def test_option_in_the_test_environment(families_in_environment: Families, way: str, option: str) -> None:
    CHECKS[option](WAYS[way](families_in_environment))
