"""The API, the services of a node and a worker, which take turns on a driven clock."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from math import inf
from typing import Any

from starlette.testclient import TestClient

from beatshard.services.backfills import Backfiller
from beatshard.services.dependencies import UpstreamWatcher
from beatshard.services.notifications import Notifier
from beatshard.services.permits import PermitGranter
from beatshard.services.retention import Retention
from beatshard.services.service_levels import ServiceLevels
from tests.e2e.combined.driven_worker import DrivenWorker
from tests.support.driven_clock import DrivenClock, driven_clock
from tocsin.config.settings import Settings
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.notice_message import message
from tocsin.store.attempts.records import Claimed
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications import records
from tocsin.store.runs.manual import key_of
from tocsin.store.schema import days
from tocsin.store.shards import Shard, connect, engine_for
from tocsin.store.triggers import firing, partitions
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.store.triggers.plans import PlanCache
from tocsin_api.app import create_app

START = datetime(2027, 3, 1, tzinfo=UTC)  # a Monday
SECOND, MINUTE, HOUR, DAY = (timedelta(**{unit: 1}) for unit in ("seconds", "minutes", "hours", "days"))
RETENTION_DAYS = 2
WORKFLOW = {"workflow": {"name": "flows.simulated"}}
# Changes whenever a service has changed something that another one reacts to.
_STATE = """
SELECT ARRAY(SELECT (job_id, scheduled_at, fire_at)::text FROM triggers ORDER BY 1), (SELECT count(*) FROM upstream_waits),
       (SELECT count(*) FROM gate_queue), ARRAY(SELECT (cursor, live, state)::text FROM backfills ORDER BY 1),
       EXISTS (SELECT FROM triggers WHERE fire_at <= clock_timestamp())
"""
_DELIVER = """
UPDATE runs r SET status = 'succeeded', finished_at = clock_timestamp() FROM jobs j
WHERE j.job_id = r.job_id AND r.is_notification AND r.status = 'scheduled' RETURNING j.name, r.scheduled_at
"""


@dataclass
class Loop:
    """What the services of a node read of its firing loop."""

    shard: Shard
    epochs: dict[int, int] = field(default_factory=dict)
    down: bool = False
    halted: bool = False
    owns_first: bool = True
    owned: int = 1
    unclaimed: Sequence[RunKey] = ()

    def owns(self, partition: int) -> bool:
        return partition in self.epochs

    def republish(self, keys: Sequence[RunKey], **_: Any) -> None:
        self.unclaimed = keys

    def wake(self) -> None:
        """Do nothing, because the deployment fires in each of its turns."""


class ControlPlane(ABC):
    """The API and the services of a node. A subclass adds the workers."""

    def __init__(self, settings: Settings, http: TestClient, clock: DrivenClock) -> None:
        self.settings, self.http, self.clock = settings, http, clock
        self.db = connect(settings.database_url)
        self.loop = Loop(settings.shards.shards[0])
        self.requests: set[tuple[str, str]] = set()
        self._make_services([self.loop])
        self.reset()

    def _make_services(self, loops: Any) -> None:
        self.starters = [
            service(loops, self.settings) for service in (UpstreamWatcher, Backfiller, PermitGranter)
        ]
        self.levels = ServiceLevels(loops, self.settings)
        self.upkeep = Retention(loops, self.settings)
        self.notifier = Notifier(loops, self.settings)
        for service in (*self.starters, self.levels, self.upkeep, self.notifier):
            raise_failures(service)

    def _close_services(self) -> None:
        for service in (*self.starters, self.levels, self.upkeep, self.notifier):
            service.close()

    def reset(self) -> None:
        """Remove all data and set the clock back. The services are replaced, because they keep what they have read."""
        self._close_services()
        self._make_services([self.loop])
        tables = self.db.execute(
            "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'"
            " AND relname NOT IN ('partitions', 'shard_identity', 'alembic_version') AND pg_relation_size(oid) > 0"
        )
        self.db.execute("".join(f"DELETE FROM {table};" for (table,) in tables) + "SELECT")
        self.db.execute(
            "UPDATE shard_identity SET halted_at = NULL, last_halted_at = NULL, resumed_at = NULL"
        )
        self.clock.set(START - HOUR)
        days.make_ahead(self.db, back=0, ahead=1)
        self.loop.halted = False
        self.plans = PlanCache(retention=RETENTION_DAYS * DAY)
        self._own(home_of("default"))

    def close(self) -> None:
        self._close_services()
        self.db.close()

    def _own(self, partition: int) -> None:
        if partition not in self.loop.epochs:
            (taken,) = partitions.acquire(self.db, [partition], "beat-1")
            self.loop.epochs[partition] = taken.epoch
            self.db.execute(
                "UPDATE partitions SET watermark = '3000-01-01' WHERE partition_id = %s", (partition,)
            )

    def own_job(self, name: str) -> None:
        """Let the node serve a job that is about to be created."""
        self._own(partition_of_name("default", name))

    def request(self, method: str, path: str, body: Any = None, **query: Any) -> Any:
        response = self.http.request(method, path, json=body, params=query)
        assert response.is_success, response.text
        self.requests.add((method, path))
        return response.json() if response.content else None

    def apply(self, document: dict[str, Any]) -> Any:
        """Replace a job as `tocsin apply` does."""
        version = self.on(document["name"], "GET")["version"]
        return self.request("POST", "/jobs/apply", {"jobs": [{"job": document, "version": version}]})

    def on(self, name: str, method: str, path: str = "", body: Any = None, **query: Any) -> Any:
        return self.request(method, f"/jobs/name:{name}{path}", body, **query)

    def backfill(self, name: str, first: datetime, last: datetime | None = None, **fields: Any) -> Any:
        return self.on(
            name,
            "POST",
            "/backfills",
            {"from": first.isoformat(), "to": (last or first).isoformat(), **fields},
        )

    def node(self) -> None:
        before = None
        while (state := self.db.execute(_STATE).fetchall()[0]) != before:
            before = state
            while state[-1] and not self.loop.halted and self.fire():
                pass
            for service in self.starters:
                service.run_round()

    def fire(self) -> int:
        """Fire one batch, and return the number of due triggers."""
        teams = self.settings.policy.teams_with_run_quota
        fired = firing.fire(self.db, self.plans, self.loop.epochs, limit=100, budget=2000, teams=teams)
        self.publish(fired.runs)
        return fired.due

    @abstractmethod
    def publish(self, runs: Sequence[QueuedRun]) -> None:
        """Send the messages of queued runs to the workers."""


class Deployment(ControlPlane):
    """Jobs whose targets behave as `behaviour` says: `succeed`, `fail`, `hang`, or `flaky` for a failed first attempt.

    A job with `task=WORKFLOW` behaves in the same way, but is never flaky.
    """

    def __init__(self, settings: Settings, http: TestClient, clock: DrivenClock) -> None:
        self._worker = DrivenWorker(settings)
        super().__init__(settings, http, clock)

    def reset(self) -> None:
        self._worker.reset()
        super().reset()
        self.behaviour: dict[str, Any] = self._worker.targets.behaviour
        self.messages: list[Any] = []
        self.calls: list[Claimed] = self._worker.targets.calls
        self.has_worker = True
        self.available = inf  # seconds for which the worker has been there
        self._pools: dict[RunKey, str] = {}  # of the last message of each run; the worker serves `default`

    def close(self) -> None:
        self._worker.close()
        super().close()

    def publish(self, runs: Sequence[QueuedRun]) -> None:
        self._pools |= {run.key: run.pool for run in runs}

    def serve(self, name: str, behaviour: str) -> None:
        """Let the node and the worker serve a job that is about to be created."""
        self.own_job(name)
        self.behaviour[name] = behaviour

    def job(self, name: str, schedule: Any, behaviour: str = "succeed", **fields: Any) -> Any:
        self.serve(name, behaviour)
        task = {"http": {"url": f"http://{name}.example.com/"}}
        return self.request("POST", "/jobs", {"name": name, "schedule": schedule, "task": task, **fields})

    def channel(self, name: str) -> None:
        self.own_job(name)
        self.request(
            "POST", "/jobs", {"name": name, "task": {"notice": {"webhook": "http://hook.example.com/"}}}
        )

    def run_for(self, name: str, at: datetime, **fields: Any) -> Any:
        return self.on(name, "POST", "/runs", {"nominalTime": at.isoformat(), **fields})

    def run_id(self, name: str, at: datetime) -> str:
        statement = "SELECT job_id FROM jobs WHERE name = %s ORDER BY created_at DESC"
        return str(key_of(self.db.execute(statement, (name,)).fetchall()[0][0], at))

    def redrive(self, name: str, at: datetime) -> None:
        self.request("POST", "/dead-letters/redrive", {"runIds": [self.newest_run_id(name, at)]})

    def repair(self, name: str, at: datetime, how: str = "continue") -> str:
        """Repair the newest run of a scheduled time as `failure retry` does, or by a `reset`; return the new run."""
        run = self.newest_run_id(name, at)
        if how == "reset":
            self.request("POST", f"/workflows/{run}/reset", {})
        else:
            body = {"runIds": [run], "workflows": "continue"}
            assert self.request("POST", "/dead-letters/redrive", body)["count"] == 1
        return self.newest_run_id(name, at)

    def newest_run_id(self, name: str, at: datetime) -> str:
        """Return the run of a scheduled time, or its newest repair."""
        statement = (
            "SELECT job_id, r.scheduled_at FROM runs r JOIN jobs j USING (job_id)"
            " WHERE j.name = %s AND j.deleted_at IS NULL AND coalesce(r.stands_for, r.scheduled_at) = %s"
            " ORDER BY r.created_at DESC"
        )
        return str(key_of(*self.db.execute(statement, (name, at)).fetchall()[0]))

    def why(self, name: str, at: datetime) -> Any:
        return self.on(name, "GET", "/why", at=at.isoformat())

    def set_maintenance(self, on: bool) -> None:
        self.request("PUT", "/maintenance", {"on": on})
        self.loop.halted = on

    def statuses(self, name: str) -> list[str]:
        """Return the statuses of a job's runs, oldest first."""
        return [run["status"] for run in reversed(self.on(name, "GET", "/runs", limit=200)["items"])]

    def level(self, name: str) -> list[tuple[int, int, int]]:
        """Return the checked, breached and excused times of each level of a job."""
        return [(item["checked"], item["breached"], item["excused"]) for item in self.levels_of(name)]

    def levels_of(self, name: str) -> list[Any]:
        return self.request("GET", "/service-levels", job=f"name:{name}")["items"]

    def breaches(self, name: str) -> list[Any]:
        return self.request("GET", "/breaches", job=f"name:{name}")["items"]

    def at(self, time: datetime) -> None:
        """Do everything that is due at this time; nothing has happened since the last call."""
        self.clock.set(time)
        self.settle()

    def settle(self) -> None:
        """Let the node and the worker take turns until neither has anything to do."""
        self.node()
        while self.work():
            self.node()
        self.levels.run_round()

    def notify(self) -> None:
        """Let the notifier work for 38 s unless it has nothing to do, and collect the messages of its runs."""
        days.make_ahead(self.db, back=0, ahead=0)
        for seconds in (4, 26, 4, 4):
            self.clock.advance(seconds * SECOND)
            self.notifier.run_round()
            if not self.db.execute(
                "SELECT FROM notices WHERE next_at < now() + '1 minute' UNION ALL SELECT FROM notice_jobs WHERE look_at IS NOT NULL"
            ).rowcount:
                return
            for channel, at in sorted(self.db.execute(_DELIVER).fetchall()):
                notices = records.present(self.db, "default", channel, at)
                self.messages += [message(notice, "/") for notice in notices if notice.action]

    def open_causes(self) -> set[str]:
        """Return the causes of the keys that are open. A key is opened once, and gets nothing after its close."""
        actions: dict[tuple[str, str], list[str]] = defaultdict(list)
        for body in self.messages:
            actions[body["key"], body["cause"]].append(body["action"])
        assert all(re.fullmatch("open( update)*( close)?", " ".join(sent)) for sent in actions.values()), (
            actions
        )
        return {cause for (_, cause), sent in actions.items() if sent[-1] != "close"}

    def retain(self) -> None:
        """Do the hourly upkeep, which drops what is past the retention."""
        self.upkeep.maintain(self.loop.shard)
        self.plans.forget_days()

    def work(self) -> bool:
        """Let the worker take the queued runs, and end the attempts that do not hang; return whether any ended."""
        rows = self.db.execute(
            "SELECT job_id, scheduled_at, attempt, tier, task_kind FROM runs WHERE status = 'queued'"
        )
        queued = [(key_of(job_id, at), *fields) for job_id, at, *fields in rows if self.has_worker]
        return self._worker.work(
            [run for run in queued if self._pools.get(run[0], "default") == "default"], self.available
        )

    def inputs(self, name: str) -> list[dict[str, datetime | None]]:
        """Return the upstream times whose outputs the calls of a job received."""
        return [inputs_of(claim) for claim in self.calls if claim.job_name == name]


def raise_failures(service: Any) -> None:
    """Make a service raise the failures that it would only log."""

    def fail(item: str, error: object) -> None:
        raise AssertionError(f"{item}: {error}")

    service._log_wait = service._log_failure = fail


def inputs_of(claim: Claimed) -> dict[str, datetime | None]:
    outputs = {str(upstream["job"]): upstream.get("output") for upstream in claim.upstreams or ()}
    return {
        name: datetime.fromisoformat(output.strip('"')) if output else None
        for name, output in outputs.items()
    }


@contextmanager
def deployed(url: str, kind: type[ControlPlane] = Deployment, **options: Any) -> Iterator[Any]:
    """Start a deployment on a migrated database, an hour before START. `options` are further settings."""
    settings = Settings(database_url=url, retention_days=RETENTION_DAYS, days_ahead=2, **options)
    with connect(url) as conn:  # the days of the real clock would only slow down the planner
        days.drop_before(conn, (datetime.now(UTC) + 100 * DAY).date())
    with (
        driven_clock(url, START - HOUR) as clock,
        TestClient(create_app(settings)) as http,
        closing(kind(settings, http, clock)) as deployment,
    ):
        yield deployment
    engine_for(url).dispose()
