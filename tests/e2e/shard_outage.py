"""Outage of one of two Postgres servers under load, and its effect on the other server's jobs.

`stop` ends the server, so connections are refused; `freeze` sends SIGSTOP to its processes, so connections stay open
without responses. The failing server holds partitions 512-1023, unless the coordinator is ZooKeeper: the Postgres
coordinator uses the first server, and no node knows its partitions without it.
"""

from __future__ import annotations

import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import httpx

from tests.support.job_names import in_shard
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.postgres import StockPostgres
from tests.support.process_table import family
from tests.support.receiver import Receiver
from tocsin.store.schema.migrate import upgrade
from tocsin.store.shards.connections import connect

RANGES = ((0, 511), (512, 1023))


class Server:
    """A Postgres server of its own that keeps its address over a restart."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._port = directory, reserve_port()
        self._server = self._started()
        self.url = self._server.url

    def _started(self) -> StockPostgres:
        settings: dict[str, str | int | bool] = {"fsync": False, "full_page_writes": False}
        return StockPostgres(self._directory, settings=settings, port=self._port).start()

    def stop(self) -> None:
        self._server.stop()

    @contextmanager
    def away(self, how: str) -> Iterator[None]:
        """Make the server unavailable within this block."""
        if how == "stop":
            self._server.stop()
            yield
            self._server = self._started()
        else:
            pids = family(self._server.pid)
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            try:
                yield
            finally:
                for pid in pids:
                    os.kill(pid, signal.SIGCONT)


@dataclass(slots=True)
class Seen:
    """Measurements of the healthy shard, in seconds."""

    before: list[float] = field(default_factory=list)
    during: list[float] = field(default_factory=list)
    answers: list[float] = field(default_factory=list)  # API latency for its jobs during the outage
    away: float = 0.0
    back_after: float = 0.0  # from the server's return to the first run of its jobs
    worst: float = 0.0  # lateness of the other shard's runs

    def line(self, name: str, values: list[float]) -> str:
        return f"{name}: {len(values)}, p50 {quantile(values, 0.5):.3f} s, p99 {quantile(values, 0.99):.3f} s"


def quantile(values: list[float], share: float) -> float:
    """The value below which this share of the values lies."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


class Outage:
    """Platform on two servers, with jobs every second on both; `gone` is the number of the failing server."""

    def __init__(
        self, platform: Platform, receiver: Receiver, servers: list[Server], jobs: int, gone: int = 1
    ) -> None:
        self.platform, self.receiver, self.servers = platform, receiver, servers
        self._gone, self._stays = gone, 1 - gone
        self.jobs = [
            [
                platform.create(name, f"{receiver.url}/ok", schedule={"every": "1s"})
                for name in in_shard(*span, jobs)
            ]
            for span in RANGES
        ]

    def wait(self, shard: int, more: int) -> None:
        """Wait for this many more requests for each job of a shard."""
        seen = Counter(_job(request) for request in self.receiver.requests())
        for job in self.jobs[shard]:
            self.receiver.wait_for(lambda r, job=job: _job(r) == job, count=seen[job] + more)

    def run(self, how: str, seconds: int) -> Seen:
        """Run with both servers, then `seconds` with one, then until the other has caught up; check the runs."""
        seen = Seen()
        self.wait(self._stays, max(5, seconds // 2))
        gone_at = self.platform.now()
        with self.servers[self._gone].away(how):
            while self.platform.now() - gone_at < timedelta(seconds=seconds):
                self._ask(seen)
                self.wait(self._stays, 1)
            back_at = self.platform.now()
        seen.away = (back_at - gone_at).total_seconds()
        started = time.monotonic()
        self.wait(self._gone, 1)
        seen.back_after = time.monotonic() - started
        self.wait(self._gone, int(seen.away) + 3)
        self.platform.unschedule(*(job for jobs in self.jobs for job in jobs))
        late = self._judge()
        for scheduled_at, seconds_late in late[self._stays]:
            if scheduled_at < gone_at - timedelta(seconds=1):
                seen.before.append(seconds_late)
            elif gone_at <= scheduled_at < back_at:
                seen.during.append(seconds_late)
        seen.worst = max(each for _, each in late[self._gone])
        return seen

    def _ask(self, seen: Seen) -> None:
        """Request jobs of both shards from the API; requests for the healthy shard must succeed."""
        client = self.platform.client
        for job in self.jobs[self._gone][:4]:
            with suppress(httpx.TimeoutException):  # a silent server holds the first requests up
                assert client.get(f"/jobs/{job}", timeout=0.3).status_code == 503
        begun = time.monotonic()
        assert client.get(f"/jobs/{self.jobs[self._stays][0]}", timeout=PATIENCE).status_code == 200
        seen.answers.append(time.monotonic() - begun)

    def _judge(self) -> list[list[tuple[datetime, float]]]:
        """Check that every job has a run for every second, and that the healthy shard's runs executed once.

        Return (scheduled time, lateness) pairs. No job has a schedule. The receiver's log is read after every run has
        ended: a run still in progress would appear in the tables but not in the log.
        """
        runs_by_shard = [[self._ended(job) for job in jobs] for jobs in self.jobs]
        requests = Counter(request.key for request in self.receiver.requests())
        result: list[list[tuple[datetime, float]]] = []
        for number, shard in enumerate(runs_by_shard):
            late: list[tuple[datetime, float]] = []
            for runs in shard:
                scheduled_times = [datetime.fromisoformat(run["nominalTime"]) for run in runs]
                assert all(b - a == timedelta(seconds=1) for a, b in pairwise(scheduled_times)), (
                    "a second is missing"
                )
                times = [requests[run["runId"]] for run in runs]
                assert min(times) >= 1, "a run that nobody saw"
                assert number == self._gone or max(times) == 1, (
                    "a run of the shard that stayed was executed twice"
                )
                late += [(at, run["latenessSec"]) for at, run in zip(scheduled_times, runs, strict=True)]
            result.append(late)
        return result

    def _ended(self, job: str) -> list[dict[str, Any]]:
        """The runs of a job once all of them have succeeded."""

        def ended() -> list[dict[str, Any]]:
            runs = self.platform.runs(job)
            return runs if all(run["status"] == "succeeded" for run in runs) else []

        runs: list[dict[str, Any]] = self.platform.wait(ended)
        return runs


def _job(request: Any) -> str:
    return f"job_{request.key[4:36]}"


@contextmanager
def two_servers(directory: Path) -> Iterator[list[Server]]:
    """Provide two migrated servers, each with the partitions of its range."""
    servers: list[Server] = []
    try:
        for number, (first, last) in enumerate(RANGES):
            servers.append(Server(directory / f"server-{number}"))
            upgrade(servers[-1].url, first=first, last=last)
            with connect(servers[-1].url) as conn:
                assert conn.execute("SELECT count(*) FROM partitions").fetchone() == (512,)
        yield servers
    finally:
        for server in servers:
            server.stop()


def address(servers: list[Server]) -> str:
    """Return the TOCSIN_DATABASE_URL for both servers."""
    return ",".join(f"{first}-{last}={s.url}" for (first, last), s in zip(RANGES, servers, strict=True))
