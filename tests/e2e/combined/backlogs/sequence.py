"""Random sequence: a few jobs that need more slots than the workers have, and an operation every now and then."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any

from tests.e2e.combined.backlogs.cluster import TICK, Cluster
from tests.e2e.combined.backlogs.history import STEP, TIERS, Concurrency, History, Job
from tests.e2e.combined.backlogs.judge import Judge
from tests.e2e.combined.backlogs.targets import Behaviour
from tests.e2e.combined.backlogs.workers import WorkerSpec
from tests.e2e.combined.deployment import SECOND, START

DURATION = 240  # seconds
SWEEP_INTERVAL = 30
HANG = 3600
HOSTS = (8001, 8002)
QUOTAS = ({}, {}, {}, {}, {"runsAtOnce": 4}, {"runsPerMinute": 15})
LIVE_STATUSES = ["scheduled", "waiting", "queued", "running"]
MAX_LIVE_RUNS = 150  # a sequence ends early with more


class Sequence:
    """Sequence of one seed. `log` lists its settings and operations."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        cluster.reset()
        self._cluster = cluster
        self._random = random = Random(seed)
        self._history = History(targets=cluster.targets, quota=random.choice(QUOTAS))
        self.judge = Judge(self._history)
        self.log = [f"quota {self._history.quota}"]
        self._planned: dict[float, list[Callable[[], None]]] = {}
        self._hosts = HOSTS[: random.choice((1, 1, 2))]
        self._pools = random.choice((["default"], ["default", "default", "other"]))
        self._names = (f"job-{number}" for number in count())
        self._worker_names = (f"worker-{number}" for number in count())
        self._earliest_time = 0  # of all backfills
        shared = random.choice(
            (
                Concurrency(overlap="queue", key="partner", max=random.randint(1, 2)),
                Concurrency(key="partner", per_minute=random.randint(2, 6)),
                Concurrency(overlap="queue", key="partner", max=2, per_minute=6),
            )
        )
        self._concurrencies = (
            *[Concurrency()] * 4,
            *[shared] * 3,
            *[Concurrency(overlap=name) for name in ("skip", "cancel_running")] * 2,
            Concurrency(overlap="queue_one"),
            Concurrency(overlap="queue", max=random.randint(1, 2)),
            Concurrency(per_minute=3),
        )
        # Each sequence prefers other operations, so that some have long stretches without a kind of operation.
        self._operations = random.choices(
            (
                *[self._edit] * 3,
                self._pause,
                self._cancel,
                self._delete,
                self._start_runs,
                *[self._backfill] * 2,
                self._change_behaviour,
                self._restart_host,
                self._restart_worker,
            ),
            k=4,
        )

    def run(self) -> Sequence:
        cluster, history, random = self._cluster, self._history, self._random
        cluster.set_quota(history.quota)
        for pool in ("default", *random.choice(((), self._pools[-1:]))):
            slots, per_host = random.choice(((4, 0), (6, 0), (6, 2), (10, 3), (12, 5)))
            self._start_worker(WorkerSpec(name="", pool=pool, slots=slots, per_host=per_host))
        for _ in range(random.randint(4, 7)):
            self._create()
        for now in range(STEP, DURATION + 1, STEP):
            self._step(now)
            if len(history.live_runs()) > MAX_LIVE_RUNS:
                break
        return self

    def _step(self, now: float) -> None:
        cluster = self._cluster
        cluster.advance(now)
        self.judge.check_calls()
        self._history.now = now
        for operation in self._planned.pop(now, ()):
            operation()
        if self._random.random() < 0.25:
            self._random.choice(self._operations)()
        if now % SWEEP_INTERVAL == 0:
            cluster.sweep()
        cluster.settle()
        cluster.advance(now + TICK)  # runs that must wait have left the workers' memory by then
        cluster.settle()
        self._observe()

    def _observe(self) -> None:
        cluster, judge = self._cluster, self.judge
        judge.observe(self._listed_runs())
        if run := judge.run_to_explain():
            judge.check_why(run, cluster.request("GET", f"/runs/{run.id}/why"))
        if self._history.now % 40 == 0:
            for queue in cluster.request("GET", "/queues")["items"]:
                if not queue["kind"]:
                    judge.check_oldest_wait(queue["oldestSec"], queue["tier"], queue["pool"])
        if self._history.now % 120 == 0:
            metric = cluster.oldest_wait_metric()
            for tier in TIERS:
                judge.check_oldest_wait(metric.get(tier), tier)

    def _listed_runs(self) -> list[Any]:
        """Return the runs that have not ended. Those of a deleted job are only listed by its name."""
        history = self._history
        deleted = history.deleted_jobs & {run.job.name for run in history.live_runs()}
        return [
            item
            for query in ({}, *({"name": name} for name in deleted))
            for item in self._cluster.request("GET", "/runs", status=LIVE_STATUSES, limit=200, **query)[
                "items"
            ]
        ]

    def _note(self, operation: str, subject: Any) -> None:
        self._history.last_operation = self._history.now
        self.judge.counts[operation] += 1
        self.log.append(f"{self._history.now:g} s: {operation} {subject}")

    def _later(self, delays: tuple[int, ...], operation: Callable[[], None]) -> None:
        self._planned.setdefault(self._history.now + self._random.choice(delays), []).append(operation)

    def _any_job(self) -> Job:
        """Return a job that is not deleted; one with runs that have not begun is more likely."""
        history = self._history
        waiting = {run.job.name for run in history.live_runs() if not run.has_begun}
        jobs = [job for job in history.jobs.values() if job.name not in history.deleted_jobs]
        return self._random.choices(jobs, [3 if job.name in waiting else 1 for job in jobs])[0]

    def _fields(self) -> dict[str, Any]:
        """Return random values for the fields that are edited."""
        choose = self._random.choice
        return {
            "host": choose(self._hosts),
            "tier": choose((*TIERS, "default")),
            "pool": choose(self._pools),
            "concurrency": choose(self._concurrencies),
        }

    def _behaviour(self) -> Behaviour:
        seconds = self._random.choice((0, 0, 5, 5, 10, 10, 20, 40, 90))
        return Behaviour(seconds, fails_first=self._random.random() < 0.15)

    def _create(self) -> None:
        choose = self._random.choice
        name, every = next(self._names), choose((5, 10, 10, 15, 30))
        job = Job(name=name, every=every, catch_up=choose(("all", "latest", "none")), **self._fields())
        self._cluster.own_job(name)
        self._cluster.request("POST", "/jobs", job.document())
        self._cluster.targets.behaviours[name] = behaviour = self._behaviour()
        self._history.set_job(job)
        self._note("create", f"{job} {behaviour}")

    def _edit(self) -> None:
        job = self._any_job()
        if changes := [
            (field, value) for field, value in self._fields().items() if getattr(job, field) != value
        ]:
            field, value = self._random.choice(changes)
            job = replace(job, **{field: value})
            self._cluster.apply(job.document())
            self._history.set_job(job)
            self._note("edit", f"{job.name} {field} {value}")

    def _pause(self) -> None:
        name = self._any_job().name
        self._set_paused(name, paused=True)
        self._later((5, 30, 70), lambda: self._set_paused(name, paused=False))

    def _set_paused(self, name: str, *, paused: bool) -> None:
        job = self._history.jobs[name]
        if job.paused != paused and name not in self._history.deleted_jobs:
            action = "pause" if paused else "resume"
            self._cluster.on(name, "POST", f"/{action}")
            self._history.set_job(replace(job, paused=paused))
            self._history.held_from[name] = self._earliest_time
            self._note(action, name)

    def _cancel(self) -> None:
        if runs := [run for run in self._history.live_runs() if run.is_calling or not run.has_begun]:
            run = self._random.choice(runs)
            response = self._cluster.http.post(f"/runs/{run.id}/cancel")
            assert response.is_success or response.status_code == 409, response.text  # it may have just ended
            self._history.cancelled_runs.add(run.id)
            self._note("cancel", run)

    def _delete(self) -> None:
        name = self._any_job().name
        self._cluster.on(name, "DELETE")
        self._history.deleted_jobs.add(name)
        self._note("delete", name)
        self._create()

    def _start_runs(self) -> None:
        name, number = self._any_job().name, self._random.choice((1, 3, 8))
        self._history.manual_runs |= {self._cluster.on(name, "POST", "/runs")["runId"] for _ in range(number)}
        self._note("start", f"{number} runs of {name}")

    def _backfill(self) -> None:
        job = self._any_job()
        self._earliest_time -= 600
        first = START + self._earliest_time * SECOND
        last = first + self._random.choice((2, 8)) * job.every * SECOND
        self._cluster.backfill(job.name, first, last, max=self._random.choice((1, 5)))
        self._note("backfill", job.name)

    def _change_behaviour(self) -> None:
        name = self._any_job().name
        self._set_behaviour(name, Behaviour(HANG))
        self._later((30, 70, 130), lambda: self._set_behaviour(name, self._behaviour()))

    def _set_behaviour(self, name: str, behaviour: Behaviour) -> None:
        self._cluster.targets.behaviours[name] = behaviour
        self._note("behaviour", f"{name} {behaviour}")

    def _restart_host(self) -> None:
        host, down = self._random.choice(self._hosts), self._cluster.targets.down

        def listen() -> None:
            down.remove(host)
            self._note("host_start", host)

        if host not in down:
            down.add(host)
            self._note("host_stop", host)
            self._later((5, 10, 30), listen)

    def _restart_worker(self) -> None:
        if workers := self._history.workers:
            spec = workers.pop(self._random.choice(list(workers)))
            self._cluster.stop_worker(spec.name)
            self._note("worker_stop", spec.name)
            self._later((5, 30, 70, 130), lambda: self._start_worker(spec))

    def _start_worker(self, spec: WorkerSpec) -> None:
        spec = replace(spec, name=next(self._worker_names))
        self._cluster.start_worker(spec)
        self._history.workers[spec.name] = spec
        self._history.last_worker_start = self._history.now
        self.judge.check_calls()
        self._note("worker_start", spec)
