"""Workload of one seed: jobs of every kind, and the API calls with which teams would change them.

All choices are drawn from the seed. A call that gets no response, a 5xx or 409 `key_in_flight` is retried with the
same Idempotency-Key until it is answered. The judge knows only that the call took effect between the first request
and the response. Calls for the same job are sequential.
"""

from __future__ import annotations

import heapq
import itertools
import random
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import httpx

from chaos.catchup import WINDOW
from chaos.history import DROPPING, STOPPED, Change, Job, instant

_RETRY = {"maxAttempts": 60, "initial": "500ms", "factor": 1.5, "max": "2s", "jitter": "none"}
_CRONS = [
    "*/2 * * * * *",
    "*/3 * * * * *",
    "5,10,25,50 * * * * *",
    "0,30 * * * * *",
    "* * * * *",
    "*/2 * * * *",
]
_ZONES = ["UTC", "UTC", "America/New_York", "Asia/Kathmandu"]
_LONGEST = 5  # seconds between two runs of a job with `after`, and of its upstream jobs
_PAUSE = 0.3  # seconds before an unanswered call is retried


class Workload:
    """Plan of API calls, built on construction; `run` makes the calls on time and `finish` stops the schedules."""

    def __init__(
        self, seed: int, seconds: float, *, target: str, api: Callable[[], str], size: float = 1.0
    ) -> None:
        self._dice = random.Random(seed)
        self._seconds, self._target, self._api, self._size = seconds, target, api, size
        self.jobs: list[Job] = []
        self._plan: list[tuple[float, int, Callable[[], None]]] = []
        self._number = itertools.count()
        self._locks: dict[str, threading.Lock] = {}
        self.calls = self.repeats = 0
        self.began = 0.0
        self.failed: list[str] = []
        self._prepare()

    def run(self, stop: threading.Event) -> None:
        """Make every planned call at its time, and wait for the last response."""
        self.began = time.time()
        with ThreadPoolExecutor(16, thread_name_prefix="caller") as pool:
            results = []
            while self._plan and not stop.is_set():
                offset, _, call = heapq.heappop(self._plan)
                if stop.wait(max(0.0, self.began + offset - time.time())):
                    break
                results.append(pool.submit(call))
            for result in results:
                result.result()

    def finish(self, *, upstream: bool) -> None:
        """End the schedules of the upstream jobs, or of all other jobs. A pause would hold their last runs."""
        active_jobs = [
            job
            for job in self.jobs
            if job.changes
            and job.changes[-1].schedule
            and job.kind not in ("once", "burst")
            and (job.kind == "upstream") == upstream
        ]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda job: self._change(job, "end", STOPPED), active_jobs))

    def _at(self, seconds: float, call: Callable[[], None]) -> None:
        heapq.heappush(self._plan, (seconds, next(self._number), call))

    def _prepare(self) -> None:
        rng = self._dice

        def count(base: float) -> int:
            return max(1, round(base * self._size))

        for _ in range(count(14)):
            self._recurring(self._job("plain"))
        for _ in range(count(4)):
            self._recurring(self._job("flaky", failures=rng.randint(1, 3)))
        for kind, seconds in (("skip", 2.4), ("queue", 1.6)):
            for _ in range(count(3)):
                job = self._job(kind, seconds=seconds)
                self._create(rng.uniform(0, 3), job, self._every(1 if kind == "skip" else 3))
        for kind in DROPPING:
            for _ in range(count(2)):
                self._create(rng.uniform(0, 3), self._job(kind), self._every(4))
        for _ in range(count(30)):
            after = rng.uniform(0, self._seconds - 5)
            self._once(self._job("once"), after, after + rng.uniform(2, 20))
        burst = self._seconds * rng.uniform(0.4, 0.6)
        for _ in range(count(300)):
            self._once(self._job("burst"), rng.uniform(0, burst * 0.6), burst)
        for _ in range(count(1)):
            self._at(rng.uniform(0, 3), self._dependent())

    def _job(self, kind: str, **fields: Any) -> Job:
        job = Job(f"{kind}-{len(self.jobs)}", kind, **fields)
        self.jobs.append(job)
        self._locks[job.name] = threading.Lock()
        return job

    def _dependent(self) -> Callable[[], None]:
        """Plan three upstream jobs and four dependent jobs; return the function that creates them.

        Two of the dependent jobs have one upstream job each, and the other two have two.
        """
        rng = self._dice
        upstream = [
            self._job("upstream"),
            self._job("upstream", seconds=1.5),
            self._job("upstream", failures=1),
        ]
        names = [job.name for job in upstream]
        after = [self._job("after", after=tuple(rng.sample(names, count))) for count in (1, 1, 2, 2)]
        schedules = [self._every(rng.randint(2, _LONGEST)) for _ in upstream + after]

        def create() -> None:
            for job, schedule in zip(upstream, schedules, strict=False):
                self._change(job, "create", schedule)
            time.sleep(_LONGEST)  # a job waits forever if its upstream job has had no scheduled time
            for job, schedule in zip(after, schedules[len(upstream) :], strict=True):
                self._change(job, "create", schedule)

        return create

    def _recurring(self, job: Job) -> None:
        """Plan the creation of a recurring job and a random sequence of later calls."""
        rng = self._dice
        offset = rng.uniform(0, 5)
        self._create(offset, job, self._schedule())
        while (offset := offset + rng.uniform(8, 25)) < self._seconds - 3:
            match rng.choice(
                ["edit", "edit", "pause", "manual", "manual", "delete" if rng.random() < 0.3 else "edit"]
            ):
                case "edit":
                    self._at(offset, partial(self._change, job, "edit", self._schedule()))
                case "pause":
                    self._at(offset, partial(self._change, job, "pause", STOPPED))
                    offset += rng.uniform(2, 6)
                    self._at(offset, partial(self._change, job, "resume", None))
                case "manual":
                    self._at(offset, partial(self._manual, job))
                case "delete":
                    self._at(offset, partial(self._change, job, "delete", STOPPED))
                    return

    def _schedule(self) -> dict[str, Any]:
        rng = self._dice
        if rng.random() < 0.5:
            return self._every(rng.randint(1, 5))
        return {"cron": rng.choice(_CRONS), "timeZone": rng.choice(_ZONES)}

    def _every(self, seconds: int) -> dict[str, Any]:
        return {
            "every": f"{seconds}s",
            "anchor": instant(time.time() // 3600 * 3600 + self._dice.randrange(seconds)).isoformat(),
        }

    def _once(self, job: Job, offset: float, due: float) -> None:
        def create() -> None:
            scheduled_at = instant(self.began + due).replace(microsecond=0)
            self._change(job, "create", {"at": scheduled_at.isoformat()})

        self._at(offset, create)

    def _create(self, offset: float, job: Job, schedule: dict[str, Any]) -> None:
        self._at(offset, partial(self._change, job, "create", schedule))

    def _change(self, job: Job, action: str, schedule: dict[str, Any] | None) -> None:
        with self._locks[job.name]:
            if schedule is None:
                schedule = next(c.schedule for c in reversed(job.changes) if c.schedule)
            change = Change(action, schedule, time.time())
            job.changes.append(change)
            response = self._call(job, action, schedule)
            change.end = time.time()
            if action == "create":
                job.job_id = response["jobId"].removeprefix("job_")

    def _manual(self, job: Job) -> None:
        with self._locks[job.name]:
            job.manual.append(self._call(job, "manual", {})["runId"])

    def _call(self, job: Job, action: str, schedule: dict[str, Any]) -> Any:
        job_path = f"/jobs/name:{job.name}"
        method, path, body = {
            "create": ("POST", "/jobs", self._document(job, schedule)),
            "edit": ("PATCH", job_path, {"schedule": schedule}),
            "end": ("PATCH", job_path, {"schedule": {"start": "2099-01-01T00:00:00Z"}}),
            "pause": ("POST", f"{job_path}/pause", None),
            "resume": ("POST", f"{job_path}/resume", None),
            "delete": ("DELETE", job_path, None),
            "manual": ("POST", f"{job_path}/runs", None),
        }[action]
        headers = {"Idempotency-Key": str(uuid.uuid4())} if method == "POST" else {}
        self.calls += 1
        while True:
            try:
                # Plain HTTP. Loading certificates for each call would slow down the relays in this process.
                response = httpx.request(
                    method, self._api() + path, json=body, headers=headers, timeout=15, verify=False
                )
            except httpx.HTTPError:
                response = None
            if response is not None and response.status_code < 300:
                return response.json() if response.content else None
            retryable = (
                response is None
                or response.status_code >= 500
                or response.json().get("code") == "key_in_flight"
            )
            if not retryable:
                assert response is not None
                self.failed.append(f"{action} {job.name}: {response.status_code} {response.text[:300]}")
                raise RuntimeError(self.failed[-1])
            self.repeats += 1
            time.sleep(_PAUSE)

    def _document(self, job: Job, schedule: dict[str, Any]) -> dict[str, Any]:
        path = "/ok"
        if job.failures:
            path = f"/status/500?times={job.failures}"
        elif job.seconds:
            path = f"/slow?seconds={job.seconds}"
        document: dict[str, Any] = {
            "name": job.name,
            "task": {"http": {"url": self._target + path}},
            "timeout": "20s",
        }
        document |= {"schedule": schedule, "retryPolicy": _RETRY, "catchUp": "all"}
        if job.after:
            document["after"] = list(job.after)
        if job.kind in DROPPING:
            document["catchUp"] = {"mode": job.kind, "window": f"{WINDOW:.0f}s"}
        if job.kind in ("skip", "queue"):
            document["concurrency"] = {"overlap": job.kind, "queueLimit": 1000}
        return document
