"""Evidence of a sequence: its settings, the operations that it has made, and the runs that the API has listed."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Any

from tests.e2e.combined.backlogs.targets import Call, Targets
from tests.e2e.combined.backlogs.workers import WorkerSpec
from tests.e2e.combined.deployment import START

TIERS = ("critical", "default", "batch")
STEP = 5  # seconds between two observations
RETRY_SECONDS = 5
CATCH_UP_WINDOW = 15  # seconds


@dataclass(frozen=True, kw_only=True)
class Concurrency:
    """Field `concurrency` of a job."""

    overlap: str = "allow"
    max: int | None = None
    key: str | None = None
    per_minute: int | None = None

    @property
    def needs_permit(self) -> bool:
        return self.key is not None or self.per_minute is not None

    def document(self) -> dict[str, Any]:
        fields = {"overlap": self.overlap, "max": self.max, "key": self.key, "perMinute": self.per_minute}
        return {name: value for name, value in fields.items() if value is not None}


@dataclass(frozen=True, kw_only=True)
class Job:
    """Version of a job."""

    name: str
    every: int
    host: int
    tier: str
    pool: str
    concurrency: Concurrency
    catch_up: str
    paused: bool = False

    @property
    def limit(self) -> str | None:
        """Name of the limit whose permits the job's runs need."""
        return (self.concurrency.key or self.name) if self.concurrency.needs_permit else None

    def document(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "schedule": {"every": f"{self.every}s", "anchor": START.isoformat()},
            "task": {"http": {"url": f"http://127.0.0.1:{self.host}/"}},
            "timeout": "1h",
            "retryPolicy": {"initialSec": RETRY_SECONDS, "factor": 1, "jitter": "none"},
            "concurrency": self.concurrency.document(),
            "catchUp": {"mode": self.catch_up, "windowSec": CATCH_UP_WINDOW},
            "tier": self.tier,
            "pool": self.pool,
            "paused": self.paused,
        }


@dataclass(eq=False, kw_only=True)
class Run:
    """Run that the API has listed or a target has received. Times are seconds since START."""

    id: str
    scheduled_at: float
    origin: str
    appeared: float
    versions: list[Job]  # of its job since it appeared
    calls: list[Call] = field(default_factory=list)
    has_begun: bool = False  # also with a refused connection, which names no run
    ended: float = inf

    def __str__(self) -> str:
        return f"{self.job.name}@{self.scheduled_at:g} ({self.origin}, {self.tier})"

    @property
    def job(self) -> Job:
        return self.versions[-1]

    @property
    def tier(self) -> str:
        return "batch" if self.origin == "backfill" else self.job.tier

    @property
    def rank(self) -> int:
        """Number of higher tiers."""
        return TIERS.index(self.tier)

    @property
    def is_calling(self) -> bool:
        return bool(self.calls) and self.calls[-1].ended is None

    @property
    def is_poison(self) -> bool:
        """Whether two workers have given up its calls, after which a worker executes it apart from other such runs."""
        return sum(call.ended is not None and call.status is None for call in self.calls) >= 2

    def has_kept(self, *fields: str) -> bool:
        """Return whether these fields of the job have not changed since the run appeared."""
        return all(getattr(job, name) == getattr(self.job, name) for job in self.versions for name in fields)


@dataclass(kw_only=True)
class History:
    """Everything that the judge knows. Times are seconds since START."""

    targets: Targets
    quota: dict[str, int]
    now: float = 0.0
    jobs: dict[str, Job] = field(default_factory=dict)
    workers: dict[str, WorkerSpec] = field(default_factory=dict)  # that are running
    runs: dict[str, Run] = field(default_factory=dict)
    manual_runs: set[str] = field(default_factory=set)
    cancelled_runs: set[str] = field(default_factory=set)
    deleted_jobs: set[str] = field(default_factory=set)
    # By job: the earliest scheduled time that its last pause holds. Each backfill has earlier times than the last.
    held_from: dict[str, float] = field(default_factory=dict)
    last_operation: float = -inf
    last_worker_start: float = -inf

    def set_job(self, job: Job) -> None:
        self.jobs[job.name] = job
        for run in self.live_runs():
            if run.job.name == job.name:
                run.versions.append(job)

    def run(self, run_id: str, job: str, scheduled_at: float) -> Run:
        """Return a run, which appears now if it is new."""
        if run_id not in self.runs:
            origin = (
                "manual" if run_id in self.manual_runs else "backfill" if scheduled_at < 0 else "schedule"
            )
            self.runs[run_id] = Run(
                id=run_id,
                scheduled_at=scheduled_at,
                origin=origin,
                appeared=self.now,
                versions=[self.jobs[job]],
            )
        return self.runs[run_id]

    def live_runs(self) -> list[Run]:
        return [run for run in self.runs.values() if run.ended == inf]

    def is_paused(self, run: Run) -> bool:
        """Return whether a pause holds this run, unless it has begun. A paused job accepts new backfills."""
        return run.job.paused and run.origin != "manual" and run.scheduled_at >= self.held_from[run.job.name]

    def refusals_since(self, time: float, host: int | None = None) -> int:
        """Return the number of connections that one host, or any, has refused."""
        return sum(at >= time and host in (None, refusing) for at, refusing in self.targets.refusals)
