"""Rounds of generated canvases with faults of the app's servers and workers. The judge counts executions in Redis."""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from pathlib import Path
from random import Random

import redis

from canvas_shop import DeclinedError, Generator
from tests.e2e.celery_shop import Shop
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.services import REDIS
from tocsin.client import WorkflowFailedError

FAULTS = (
    "broker_restart", "broker_loss", "backend_restart", "backend_loss", "backend_read_only", "cut_connections", "worker_kill",
)  # fmt: skip
POOLS = ("prefork", "prefork", "threads")
SLOTS = 4
OPTIONS = {"max_attempts": 10, "retry_policy": {"initial": "0s"}, "non_retryable": [DeclinedError]}
IDLE_SECONDS = 3  # without a new execution, after which the time of the awaited tasks passes
_PASS_TIME = (
    "UPDATE runs SET lease_expires_at = now() WHERE suspension = 'callback' AND lease_expires_at > now()"
)
_LAST_ERRORS = "SELECT error FROM attempts ORDER BY started_at DESC LIMIT 5"
_LIVE = "SELECT FROM runs WHERE finished_at IS NULL LIMIT 1"


class RedisServer:
    """Redis that keeps its data and its port through a restart."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._port = directory, reserve_port()
        self.url = f"redis://127.0.0.1:{self._port}/0"

    def start(self) -> None:
        self._directory.mkdir(exist_ok=True)
        options = f"--port {self._port} --bind 127.0.0.1 --appendonly yes --dir".split()
        self._process = Process([REDIS.program(), *options, self._directory], name="redis")
        self._process.wait_for_line("Ready to accept connections")

    def stop(self, *, loses_data: bool = False) -> None:
        self._process.stop()
        if loses_data:
            shutil.rmtree(self._directory)

    def command(self, text: str):
        with redis.Redis.from_url(self.url) as client:
            return client.execute_command(*text.split())

    def cut_connections(self) -> None:
        for kind in ("normal", "pubsub"):
            self.command(f"CLIENT KILL TYPE {kind}")


class RabbitServer:
    """RabbitMQ with the methods of `RedisServer`."""

    def __init__(self, directory: Path) -> None:
        self._node = RabbitNode(directory)
        self.url, self.start, self.cut_connections = (
            self._node.url,
            self._node.start,
            self._node.close_connections,
        )

    def stop(self, *, loses_data: bool = False) -> None:
        (self._node.remove if loses_data else self._node.stop)()


class FaultyShop:
    """Shop with a sender, a Celery worker that is started again when it ends, a broker and a result backend."""

    def __init__(self, shop: Shop, stack: ExitStack, directory: Path, broker: str, **worker_env: str) -> None:
        self._shop, self._store = shop, shop.app.store
        self._broker = (RedisServer if broker == "redis" else RabbitServer)(directory / "broker")
        self._backend = RedisServer(directory / "backend")
        for server in (self._broker, self._backend):
            server.start()
            stack.callback(server.stop, loses_data=True)
        env = {
            "CANVAS_BROKER": self._broker.url,
            "CANVAS_BACKEND": self._backend.url,
            "CANVAS_NO_MONITORS": "1",
        }
        shop.worker(TOCSIN_CELERY_APP="faulty_shop", **env)
        self._worker_env, self._worker_stack = env | worker_env, stack.enter_context(ExitStack())
        self._worker, self._pool = None, POOLS[0]
        self._lost_executions: set[bytes] = set()
        self._faults: list[str] = []

    def play_round(
        self, seed: int, count: int, faults: list[str], patience: float = PATIENCE
    ) -> dict[str, str]:
        """Run canvases without and with these faults, and return the details of each kind of violation."""
        seeds = range(seed * count, (seed + 1) * count)
        if (pool := Random(seed).choice(POOLS)) != self._pool or self._worker is None:
            self._pool = pool
            self._restart_worker()
        expected = self._outcomes(self._start(seeds, "calm"), PATIENCE)
        assert None not in expected.values()
        self._store.delete("executions", "concurrent", "retried")
        self._lost_executions, self._faults = set(), faults
        self._store.set("hold", 1)
        self._runs = self._start(seeds, "faulty")
        for fault in faults:
            self._store.set("hold", 1)
            self._wait(lambda: self._store.scard("held") == SLOTS)
            with getattr(self, f"_{fault}")():
                self._store.delete("hold")
                self._wait(lambda: not self._store.scard("held"))
        return self._judge(expected, self._outcomes(self._runs, patience))

    def end_canvases(self) -> None:
        """End the canvases that a round has left, and what the worker holds of them."""
        for run in self._runs.values():
            if not self._shop.client.workflow(run.run_id).final:
                run.terminate()
        self._restart_worker()

    def _start(self, seeds: range, side: str) -> dict:
        def start(seed):
            canvas = Generator(self._shop.app, seed, f"{side}-{seed}", has_ordinary_tasks=False).canvas()
            return self._shop.start(canvas, **OPTIONS)

        return {seed: copy_context().run(start, seed) for seed in seeds}

    def _outcomes(self, runs: dict, patience: float) -> dict[int, str | None]:
        """Return the result of each canvas; None if it has not ended within the patience."""
        database, deadline = self._shop.platform.database, time.monotonic() + patience

        def has_ended():
            return not database.execute(_LIVE).rowcount

        while not self._wait(has_ended) and time.monotonic() < deadline:
            database.execute(_PASS_TIME)
        return {seed: _outcome(self._shop.client.workflow(run.run_id)) for seed, run in runs.items()}

    def _wait(self, condition) -> bool:
        """Keep a worker running until the condition is met or no task begins; return whether it was met."""
        executions, changed_at = None, time.monotonic()

        def has_waited():
            nonlocal executions, changed_at
            if not self._worker.running:  # Celery 5.7.0 ends when its Redis restarts
                self._restart_worker(waits=False)
            if (current := sum(map(int, self._store.hvals("executions")))) != executions:
                executions, changed_at = current, time.monotonic()
            return condition() or time.monotonic() - changed_at > IDLE_SECONDS

        eventually(has_waited, interval=0.1)
        return bool(condition())

    def _restart_worker(self, *, waits: bool = True) -> None:
        self._worker_stack.close()
        # A report can die with the worker, and then only the result backend shows that its task has ended.
        self._lost_executions |= {
            execution
            for execution in self._store.hkeys("executions")
            if not self._has_lasting_result(execution)
        }
        self._store.delete("running", "held")
        options = f"-c {SLOTS} -P {self._pool}"
        self._worker = self._worker_stack.enter_context(
            self._shop.celery_worker(options, app="faulty_shop", waits=waits, **self._worker_env)
        )

    def _has_lasting_result(self, execution: bytes) -> bool:
        key = f"celery-task-meta-{execution.split()[0].decode()}"
        is_safe = not any(fault.startswith("backend") for fault in self._faults)
        return is_safe and b'"SUCCESS"' in (self._backend.command(f"GET {key}") or b"")

    @contextmanager
    def _outage(self, server, *, loses_data: bool):
        server.stop(loses_data=loses_data)
        yield
        server.start()

    def _broker_restart(self):
        return self._outage(self._broker, loses_data=False)

    def _broker_loss(self):
        return self._outage(self._broker, loses_data=True)

    def _backend_restart(self):
        return self._outage(self._backend, loses_data=False)

    def _backend_loss(self):
        return self._outage(self._backend, loses_data=True)

    @contextmanager
    def _backend_read_only(self):
        self._backend.command("CONFIG SET min-replicas-to-write 1")
        yield
        self._backend.command("CONFIG SET min-replicas-to-write 0")

    @contextmanager
    def _cut_connections(self):
        self._broker.cut_connections()
        self._backend.cut_connections()
        yield

    @contextmanager
    def _worker_kill(self):
        self._restart_worker()
        yield

    def _judge(self, expected: dict, outcomes: dict) -> dict[str, str]:
        violations = {}
        for seed, outcome in outcomes.items():
            calm, faulty = (self._shop.executions(f"{side}-{seed}") for side in ("calm", "faulty"))
            if outcome is None:
                violations["stranded"] = f"canvas {seed}"
            elif outcome != expected[seed]:
                violations["other_outcome"] = f"canvas {seed}: {outcome} instead of {expected[seed]}"
            elif calm - faulty or faulty.keys() - calm.keys():
                violations["other_executions"] = (
                    f"canvas {seed}: {list(faulty - calm)} for {list(calm - faulty)}"
                )
        if concurrent := self._store.smembers("concurrent"):
            violations["concurrent_copies"] = str(concurrent)
        executions = self._store.hgetall("executions")
        repeated = {
            execution for execution, count in executions.items() if int(count) > 1
        } - self._lost_executions
        if "broker_loss" in self._faults:  # a task begins again if the message of its retry is lost
            retried = self._store.smembers("retried")
            repeated = {execution for execution in repeated if execution.split()[0] not in retried}
        if repeated:
            errors = self._shop.platform.database.execute(_LAST_ERRORS).fetchall()
            violations["repeated"] = f"{repeated}; the last errors are {errors}"
        return violations


def _outcome(run) -> str | None:
    if not run.final:
        return None
    try:
        return repr(run.result(PATIENCE))
    except WorkflowFailedError as error:
        return "declined" if "Declined" in str(error) else f"failed: {error.error.partition(':')[2]}"
