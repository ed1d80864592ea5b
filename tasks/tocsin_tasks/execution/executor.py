"""Executor: one asyncio loop in a separate thread that claims, executes and finishes the consumer's messages.

`submit` is called by the consumer's thread; acknowledgements go back through `Acknowledgements`. `stop` drains: no
new runs are claimed, and attempts have `drain_timeout` to end. Those that do not end are stopped, and another
worker resumes them; an activity without heartbeats fails with `lease_expired` instead.
Containers are released as soon as the drain begins.

Weakness: all attempts share this loop, so code that blocks it also stops the heartbeats; the leases then expire,
which is the right outcome.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from typing import Any

from tocsin import clock
from tocsin.config.queues import parse_queue, release_of
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import Duty, Tier
from tocsin.runtime.cancellation import cancel_tasks
from tocsin.store.attempts import overdue
from tocsin.store.cluster import brokers, workers
from tocsin.store.dead_letters import dead_messages
from tocsin.store.dead_letters.dead_messages import DeadMessage
from tocsin.store.shards import async_connections
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.workflows.catalog import Catalog
from tocsin_tasks.execution.attempts import Stop
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.observer import AttemptObserver, Counters
from tocsin_tasks.execution.pg_listener import listen_forever
from tocsin_tasks.execution.secret_cache import SecretCache
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.messages.acknowledgements import Acknowledgements, Verdict
from tocsin_tasks.messages.strategy import Delivery

logger = logging.getLogger(__name__)
TURN_SECONDS = 10.0  # time within which a healthy loop responds
CLOSE_SECONDS = 15.0  # time to store the last results after the attempts have ended
ABANDONED_SECONDS = 2.0  # time for statements that are cancelled at the end


class Executor:
    """Thread and event loop that execute runs."""

    def __init__(
        self,
        settings: Settings,
        *,
        worker_id: str,
        acks: Acknowledgements,
        counters: Counters,
        queues: Sequence[str],
        slot_groups: Callable[[WorkerContext], dict[str, SlotGroup]],
        catalog: Catalog,
        request_stop: Callable[[int], None],
    ) -> None:
        """`queues` are those that the worker consumes; `slot_groups` creates the groups that serve them, by kind.

        `request_stop` ends the worker with an exit code.
        """
        self.worker_id = worker_id
        self._queues = tuple(queues)
        served = {parse_queue(name)[0] for name in queues}
        self._tiers = [tier for tier in Tier if tier in served]
        self._settings = settings
        self._acks = acks
        self._request_stop = request_stop
        self.observer = AttemptObserver(counters)
        self._thread = threading.Thread(
            target=copy_context().run, args=(self._main,), name="tocsin-executor", daemon=True
        )
        self._loop = asyncio.new_event_loop()
        self._arrived: deque[Delivery] = deque()
        self._woken = False
        self._registered_at = clock.monotonic()
        self._worker = WorkerContext(
            settings=settings,
            worker_id=worker_id,
            queues=self._queues,
            acks=acks,
            catalog=catalog,
            observer=self.observer,
            secrets=SecretCache(settings.shards, settings.secret_keys),
        )
        self._groups = slot_groups(self._worker)
        self._main_group = next(iter(self._groups.values()))
        self._runners = self._main_group.dispatcher.runners
        self._dead: deque[DeadMessage] = deque(maxlen=1000)
        self._registration: ShardConnection | None = None
        self._dead_message_added = asyncio.Event()
        self._duty = Duty.SERVING
        self._stopping = asyncio.Event()
        self._drain_aborted = asyncio.Event()
        self._ready: Future[None] = Future()

    def start(self) -> None:
        """Start the thread; return when it accepts messages."""
        self._thread.start()
        self._ready.result()

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        """Accept the runs of a message; called by the consumer's thread."""
        self.observer.counters.received += len(deliveries)
        self._arrived.extend(deliveries)
        if not self._woken:
            self._woken = True
            self._loop.call_soon_threadsafe(self._distribute)

    def stop(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Drain and stop; return when the thread has ended. `meanwhile` is called several times per second."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopping.set)
            while self._thread.is_alive():
                self._thread.join(0.1)
                meanwhile()

    def abort_drain(self) -> None:
        """Skip the rest of the drain timeout; may be called from any thread."""
        with suppress(RuntimeError):  # the loop is already closed
            self._loop.call_soon_threadsafe(self._drain_aborted.set)

    def _distribute(self) -> None:
        self._woken = False  # first, so that later messages wake the loop again
        while self._arrived:
            delivery = self._arrived.popleft()
            if self._stopping.is_set() or self._duty is not Duty.SERVING:
                self._acks.settle(delivery.message, Verdict.REQUEUE)
            else:
                group = self._groups.get(delivery.kind) or self._main_group
                group.claim(delivery)

    def _main(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_until_complete(self._run())
        except BaseException as error:
            if not self._ready.done():
                self._ready.set_exception(error)
            logger.critical("executor_failed: this worker ends", exc_info=error)
            self._request_stop(os.EX_SOFTWARE)
            # The leases will expire, so the activities must not continue.
            self._loop.run_until_complete(
                _within(ABANDONED_SECONDS, cancel_tasks(list(asyncio.all_tasks(self._loop))))
            )
        finally:
            self._loop.close()

    async def _run(self) -> None:
        claims = _all(loop for group in self._groups.values() for loop in group.claim_loops())
        other_loops = _all(
            [
                *(loop for group in self._groups.values() for loop in group.support_loops()),
                *(loop for runner in self._runners.values() for loop in runner.loops()),
                *(
                    listen_forever(shard, [group.handlers(shard) for group in self._groups.values()])
                    for shard in self._settings.shards.shards
                ),
                self._register_forever(),
                self._keep_dead_forever(),
            ]
        )
        self._ready.set_result(None)
        stopping = asyncio.create_task(self._stopping.wait())
        ended, _ = await asyncio.wait({stopping, *claims, *other_loops}, return_when=asyncio.FIRST_COMPLETED)
        for task in ended - {stopping}:
            task.result()  # these loops only end by failing: raise their exception
        await self._drain(claims)
        await cancel_tasks(other_loops)
        for runner in self._runners.values():
            await runner.close()
        self._worker.secrets.close()
        for group in self._groups.values():
            await group.close()
        # Statements whose callers were cancelled. Closing the loop would report each as an error.
        remaining = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        await _within(ABANDONED_SECONDS, cancel_tasks(remaining))

    def slots(self) -> dict[str, tuple[int, int]]:
        """Return free and total slots by kind; any thread."""
        admissions = {kind: group.attempts.admission for kind, group in self._groups.items()}
        return {kind: (admission.free, admission.slots) for kind, admission in admissions.items()}

    def hosts_down(self) -> list[str]:
        """Return the hosts that do not respond to this worker; any thread."""
        return [host for runner in self._runners.values() for host in runner.hosts_down()]

    def liveness_problems(self) -> list[str]:
        """Return the problems that only a restart can fix; any thread but the executor's."""
        responded = threading.Event()
        with suppress(RuntimeError):  # the loop is closed, because the process is shutting down
            self._loop.call_soon_threadsafe(responded.set)
        return (
            []
            if responded.wait(TURN_SECONDS)
            else [f"the worker's event loop has been blocked for {TURN_SECONDS:g} s"]
        )

    def readiness_problems(self) -> list[str]:
        """Return the unreachable shards, and the problems of the runners; any thread."""
        down = {
            path.shard.name
            for group in self._groups.values()
            for path in group.paths
            if path.heartbeat.store.is_failing
        }
        if self._registration and self._registration.failing:  # an idle worker writes nothing else
            down.add(self._registration.name)
        problems = [problem for runner in self._runners.values() for problem in runner.problems()]
        if self._stopping.is_set():
            problems.append("the process is shutting down")
        return [*(f"shard {name} cannot be reached" for name in sorted(down)), *problems]

    def _running(self) -> int:
        return sum(len(group.attempts) for group in self._groups.values())

    async def _all_ended(self) -> None:
        for group in self._groups.values():
            await group.attempts.wait_empty()

    async def _drain(self, claims: list[asyncio.Task[None]]) -> None:
        await cancel_tasks(claims)
        for group in self._groups.values():
            for path in group.paths:
                await path.claimer.settle_claim(CLOSE_SECONDS)
                path.claimer.give_back()
        for kind, group in self._groups.items():
            if kind and self._runners[kind].resumable:
                _stop(group)  # other workers resume these attempts immediately, because they may take long
        logger.info(
            "worker_draining runs=%d timeout_s=%g formerly=worker_drains",
            self._running(),
            self._settings.drain_timeout,
        )
        if not await _within(
            self._settings.drain_timeout, _first(self._all_ended(), self._drain_aborted.wait())
        ):
            self._drain_aborted.set()
        if self._drain_aborted.is_set() and self._running():
            logger.warning(
                "runs_aborted runs=%d formerly=runs_given_up: other workers retry them", self._running()
            )
            for group in self._groups.values():
                _stop(group)
            if not await _within(CLOSE_SECONDS, self._all_ended()):
                logger.error("results_lost runs=%d: their leases expire", self._running())

    async def _register_forever(self) -> None:
        """Renew the worker's registration in the first shard, and apply the duty that an operator requested."""
        shard = self._settings.shards.shards[0]
        connection = self._registration = ShardConnection(shard.dsn, shard.name)
        interval = self._settings.heartbeat_interval
        try:
            await _quietly(connection, self._join_pool)
            await _quietly(connection, self._compare_brokers)
            while True:
                await _quietly(connection, lambda conn: self._register(conn, timedelta(seconds=3 * interval)))
                await asyncio.sleep(interval)
        finally:
            await _quietly(connection, lambda conn: workers.unregister(conn, self.worker_id))
            await connection.close()

    def keep(self, message: DeadMessage) -> None:
        """Store a message that cannot be read, so that operators can inspect it; any thread."""
        self._dead.append(message)
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._dead_message_added.set)

    async def _keep_dead_forever(self) -> None:
        shard = self._settings.shards.shards[0]
        connection = ShardConnection(shard.dsn, shard.name)
        try:
            while True:
                await self._dead_message_added.wait()
                self._dead_message_added.clear()
                while self._dead:
                    message = self._dead.popleft()
                    await _quietly(connection, lambda conn, message=message: dead_messages.put(conn, message))
        finally:
            await connection.close()

    async def _join_pool(self, conn: async_connections.Connection) -> None:
        """Note since when other workers serve the same queues: a backlog of that time is not an outage."""
        shared_queues = [queue for queue in self._queues if not release_of(queue)]
        since = clock.monotonic() - await overdue.served_seconds(conn, shared_queues)
        for group in self._groups.values():
            group.available_since = min(group.available_since, since)

    async def _compare_brokers(self, conn: async_connections.Connection) -> None:
        nodes = await (await conn.execute(brokers.OF_NODES.encode())).fetchall()
        if mismatch := brokers.mismatch(self._settings.broker_kind, nodes):
            logger.warning("broker_differs: this worker %s; give both the same TOCSIN_BROKER_URL", mismatch)

    async def _register(self, conn: async_connections.Connection, lease: timedelta) -> None:
        duty, worker_count = await workers.register(
            conn,
            self.worker_id,
            tiers=[tier.value for tier in self._tiers],
            queues=() if self._acks.refusal else self._queues,
            slots=sum(group.attempts.admission.slots for group in self._groups.values()),
            running=self._running(),
            down=self.hosts_down(),
            slot_holders=[holder for group in self._groups.values() for holder in group.slot_holders()],
            teams=self._settings.served_teams.column,
            broker=self._settings.broker_kind,
            lease=lease,
        )
        now = clock.monotonic()
        was_away = self._duty is not Duty.SERVING or now - self._registered_at > lease.total_seconds()
        self._registered_at = now
        self._apply_duty(duty)
        for group in self._groups.values():
            group.starts.workers = worker_count
            if worker_count > 1:
                group.worker.has_peers.set()
            else:
                group.worker.has_peers.clear()
            if was_away:
                group.available_since = now

    def _apply_duty(self, duty: Duty) -> None:
        """Apply the state that an operator requested for this worker."""
        if duty is not self._duty:
            logger.info("worker_duty duty=%s", duty)
            self._duty = duty
            for group in self._groups.values():
                group.cordon(duty is not Duty.SERVING)
        elif duty is Duty.DRAINING and not self._running():
            # The drain was requested at least one heartbeat ago, so no claim is in progress any more.
            self._request_stop(0)


def _stop(group: SlotGroup) -> None:
    for attempt in group.attempts.all():
        attempt.stop(Stop.DRAIN)


def _all(coroutines: Iterable[Coroutine[Any, Any, None]]) -> list[asyncio.Task[None]]:
    return [asyncio.create_task(coroutine) for coroutine in coroutines]


async def _first(*work: Coroutine[Any, Any, Any]) -> None:
    tasks = _all(work)
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_tasks(tasks)


async def _within(seconds: float, work: Coroutine[Any, Any, None]) -> bool:
    try:
        async with asyncio.timeout(seconds):
            await work
    except TimeoutError:
        return False
    return True


async def _quietly(connection: ShardConnection, statement: Any) -> None:
    try:
        await connection.run(statement)
    except ShardUnavailableError:
        logger.debug(
            "write_skipped shard=%s formerly=worker_not_registered: the shard cannot be reached",
            connection.name,
        )
