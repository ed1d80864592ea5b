"""A node: one process of the sharded beat.

Threads: one ticks the coordinator, one per shard fires, one per shard listens for notifications, one publishes, and
each `PeriodicService` has one. SIGTERM and SIGINT shut down in order: stop firing, wait for pending confirms, release
the partitions so that other nodes acquire them immediately. A second signal ends the process immediately; no run is
lost.

An unreachable shard stops only its own loop. The exception is the first shard when it also holds the tables of the
Postgres coordinator: without it no node knows which partitions it holds, and all nodes pause until it is back.

A node that cannot publish gives its partitions to nodes that can (`coordination/withdrawal.py`).

The node logs `beat_ready` once, when it can publish and owns its assigned partitions in all reachable shards.
"""

from __future__ import annotations

import logging
import os
import threading
from contextlib import suppress
from typing import Protocol

from prometheus_client import REGISTRY

from beatshard.collector import NodeMetrics
from beatshard.coordination.coordinator import CoordinationError, Coordinator
from beatshard.coordination.postgres import PostgresCoordinator
from beatshard.coordination.withdrawal import Withdrawal
from beatshard.delayed.control_listener import ControlListener
from beatshard.delayed.intake import Intake
from beatshard.delayed.roles import BrokerRole
from beatshard.delayed.sender import Sender
from beatshard.firing.shard_loop import STUCK, ShardLoop
from beatshard.publishing.database import DatabaseQueues, NoPublisher
from beatshard.publishing.kombu_publisher import KombuPublisher
from beatshard.publishing.publisher import Publisher
from beatshard.publishing.rabbitmq import RabbitPublisher
from beatshard.services.backfills import Backfiller
from beatshard.services.cluster_state import StateReader
from beatshard.services.dependencies import UpstreamWatcher
from beatshard.services.links import LinkRelay
from beatshard.services.lost_messages import LostMessages
from beatshard.services.notifications import Notifier
from beatshard.services.periodic_service import PeriodicService
from beatshard.services.permits import PermitGranter
from beatshard.services.retention import Retention
from beatshard.services.service_levels import ServiceLevels
from beatshard.services.stalls import StallReporter
from beatshard.services.sweeper import Sweeper
from beatshard.services.trigger_listener import TriggerListener
from tocsin.clock import monotonic
from tocsin.config import topology
from tocsin.config.coordinator_address import parse_auth
from tocsin.config.queues import is_amqp
from tocsin.config.settings import Settings, parse_address
from tocsin.library_versions import check_library_of
from tocsin.runtime.stop_signals import on_stop_signal
from tocsin.store.shards import connect
from tocsin.telemetry import endpoint, logs, traces
from tocsin.telemetry.metrics import announce

log = logging.getLogger(__name__)


def publisher_for(settings: Settings) -> Publisher:
    """Return the publisher for the configured broker.

    RabbitMQ gets pipelined confirms, any other broker kombu's own path.
    """
    if not settings.has_broker:
        return NoPublisher()
    urls = settings.broker_urls
    spread = settings.queue_spread
    if is_amqp(urls[0]):
        return RabbitPublisher(
            urls,
            window=settings.publish_window,
            confirm_timeout=settings.confirm_timeout,
            spread=spread,
            settings=settings,
        )
    return KombuPublisher(urls, spread=spread, settings=settings)


def coordinator_for(settings: Settings) -> Coordinator:
    """Return the configured coordinator: ZooKeeper, or leases in the first shard."""
    if settings.zookeeper is not None:
        check_library_of("TOCSIN_COORDINATOR", "kazoo")  # before the import, which an old version can fail
        from beatshard.coordination.zookeeper import ZooKeeperCoordinator  # kazoo loads only where it is used

        return ZooKeeperCoordinator(
            settings.zookeeper,
            lease=settings.node_lease,
            zone=settings.zone,
            auth=parse_auth(settings.zookeeper_auth),
            next_auth=parse_auth(settings.zookeeper_next_auth),
        )
    url = settings.shards.shards[0].url
    # A node that hangs during a tick keeps its own row locked, which would block its partitions without this timeout.
    session = {"idle_in_transaction_session_timeout": f"{settings.node_lease * 1000:.0f}ms"}
    return PostgresCoordinator(
        lambda: connect(url, session=session), lease=settings.node_lease, zone=settings.zone
    )


# Seconds without a tick that count as hanging; a tick lasts at most the coordinator's timeout.
_TICK_LIMIT = 60.0
_SENDER_TIMEOUT = 5.0  # seconds to record the delayed tasks in flight, which would otherwise be sent again
_LOG_INTERVAL = 30  # failed ticks between two log lines about an unreachable coordinator


class Companion(Protocol):
    """Component in the same process with its own checks for /livez and /readyz."""

    def liveness_problems(self) -> list[str]:
        """Return the problems that only a restart can fix."""
        ...

    def readiness_problems(self) -> list[str]:
        """Return what the component waits for and cannot work without."""
        ...


class Node:
    """Threads of one beat process and the connections that they share."""

    def __init__(
        self,
        settings: Settings,
        coordinator: Coordinator | None = None,
        publisher: Publisher | None = None,
        companion: Companion | None = None,
        broker_role: BrokerRole | None = None,
    ) -> None:
        """`broker_role` names the broker of the Celery app, if that is not tocsin's own."""
        traces.begin(settings, "beat")
        self._companions = [companion] if companion is not None else []
        self._setting = "TOCSIN_COORDINATOR" if settings.zookeeper else "TOCSIN_DATABASE_URL"
        self.coordinator = coordinator or coordinator_for(settings)
        self.publisher = publisher or publisher_for(settings)
        role = broker_role or BrokerRole(settings)
        in_database = DatabaseQueues(settings, has_parking=role.has_parking)
        self.loops = [
            ShardLoop(shard, settings, self.coordinator, self.publisher, in_database)
            for shard in settings.shards.shards
        ]
        settings.shards.watch(self._wake_all)
        granter = PermitGranter(self.loops, settings)
        relay = LinkRelay(self.loops, settings)
        listeners = [
            TriggerListener(loop.shard, (loop.wake, granter.wake), relay.wake) for loop in self.loops
        ]
        self.state = StateReader(self.loops, settings)
        topology.check_redis_client(settings)
        topology.warn_if_unverified(settings)
        if role.settings.broker_urls != settings.broker_urls:
            topology.warn_if_unverified(role.settings)
        if not role.has_parking:
            log.info(
                "delayed_tasks_disabled: this node stores no Celery tasks with `eta` or `countdown`; "
                "for that, it needs the app's RabbitMQ or Redis in TOCSIN_DELAYED_BROKER_URL"
            )
        may_lose_messages = settings.has_broker and not is_amqp(settings.broker_urls[0])
        delayed = (self.loops, self.coordinator, role)
        self._delayed_sender = Sender(*delayed, self.publisher)
        self.services: list[PeriodicService] = [
            Retention(self.loops, settings),
            Sweeper(self.loops, settings),
            *([LostMessages(self.loops, settings)] if may_lose_messages else []),
            granter,
            relay,
            ServiceLevels(self.loops, settings),
            Notifier(self.loops, settings),
            Backfiller(self.loops, settings),
            UpstreamWatcher(self.loops, settings),
            Intake(*delayed),
            *([ControlListener(*delayed)] if role.has_remote_control else []),
            self._delayed_sender,
        ]
        reporter = StallReporter(self.loops, self.services)
        self._parts: list[ShardLoop | PeriodicService] = [*self.loops, *listeners, *self.services, reporter]
        self._metrics = parse_address(settings.metrics)
        self._ticked_at = monotonic()
        self._stopping = threading.Event()
        self._ready = False
        self._failures = 0  # failed ticks in a row
        self._down_loops: set[ShardLoop] = set()  # at the last tick
        self._withdrawal = Withdrawal(monotonic())

    def run_forever(self) -> None:
        """Start the threads, tick until `stop`, then shut down in order."""
        if self._metrics:
            self._parts.append(self.state)
            REGISTRY.register(
                NodeMetrics(
                    loops=self.loops,
                    services=self.services,
                    publisher=self.publisher,
                    state=self.state,
                    is_coordinated=lambda: self.coordinated,
                )
            )
            announce("beat")
            endpoint.serve(self._metrics, self.liveness_problems, self.readiness_problems)
        self.publisher.start()
        for part in self._parts:
            part.thread.start()
        while not self._stopping.is_set():
            self.tick()
            starting = not self._ready and self._failures == 0
            self.coordinator.changes.wait(0.05 if starting else self.coordinator.tick_interval)
            self.coordinator.changes.clear()
        self._shut_down()

    def stop(self) -> None:
        """Begin the shutdown; `run_forever` returns when it is complete. Call it from another thread."""
        self._stopping.set()
        self.coordinator.changes.set()

    def tick(self) -> None:
        """Run one round with the coordinator, and wake the shard loops if the assigned partitions changed."""
        self._ticked_at = monotonic()
        before = self.coordinator.held()
        node_id = self.coordinator.node_id
        try:
            if self._withdrawal.takes_part(self.coordinator, self.publisher.connected, monotonic()):
                self.coordinator.tick()
            self._failures = 0
        except CoordinationError as error:
            if self._failures % _LOG_INTERVAL == 0:
                message = " ".join(str(error).split())
                log.warning("coordinator_unreachable setting=%s error=%s", self._setting, message)
            self._failures += 1
        if self.coordinator.node_id != node_id:
            logs.always(node=self.coordinator.node_id)
            log.warning(
                "node_renamed node=%s before=%s: its membership was lost", self.coordinator.node_id, node_id
            )
        if self.coordinator.held() != before or self.coordinator.surplus():
            self._wake_all()
        self._report_recovered_shards()
        if not self._ready and self._settled():
            self._ready = True
            owned = sum(loop.owned for loop in self.loops)
            logs.always(node=self.coordinator.node_id)
            log.info("beat_ready node=%s partitions=%d", self.coordinator.node_id, owned)
            for loop in self.loops:
                if loop.down:
                    log.warning(
                        "beat_without_shard shard=%s: the node works without this shard until it is reachable",
                        loop.shard.name,
                    )

    @property
    def coordinated(self) -> bool:
        """Return whether the last tick reached the coordinator."""
        return self._failures == 0

    def liveness_problems(self) -> list[str]:
        """Return the problems that only a restart can fix, apart from failed threads."""
        faults = []
        if monotonic() - self._ticked_at > _TICK_LIMIT:
            faults.append(f"the node has not updated its partitions for {_TICK_LIMIT:.0f} s")
        faults += [fault for companion in self._companions for fault in companion.liveness_problems()]
        return [] if self._stopping.is_set() else faults

    def readiness_problems(self) -> list[str]:
        """Return what this node waits for and cannot work without."""
        missing = [
            f"shard {loop.shard.name} cannot be reached"
            for loop in self.loops
            if loop.down and not loop.is_empty_spare
        ]
        missing += [
            f"shard {loop.shard.name} has not answered for {STUCK:.0f} s: a lock is held, or the server is overloaded"
            for loop in self.loops
            if loop.stuck and not loop.down
        ]
        missing += [
            f"firing in shard {loop.shard.name} fails; see shard_failed in the log"
            for loop in self.loops
            if loop.failing and not loop.down
        ]
        if self._stopping.is_set():
            missing.append("the process is shutting down")
        if not self.coordinated:
            missing.append(f"the coordinator does not answer; see {self._setting}")
        if not self.publisher.connected:
            missing.append("the broker does not answer; see TOCSIN_BROKER_URL")
        if not self._ready:
            missing.append("the node has no partitions yet")
        missing += [
            problem
            for companion in self._companions
            for problem in companion.readiness_problems()
            if problem not in missing
        ]
        return missing

    def _wake_all(self) -> None:
        for loop in self.loops:
            loop.wake()

    def _report_recovered_shards(self) -> None:
        """Keep the pauses that the services' items have built up during an outage from prolonging it."""
        were_down, self._down_loops = self._down_loops, {loop for loop in self.loops if loop.down}
        if were_down - self._down_loops:
            for service in self.services:
                service.note_recovery()

    def _settled(self) -> bool:
        return (
            self.publisher.connected
            and bool(self.coordinator.held())
            and all(loop.settled or loop.down for loop in self.loops)
        )

    def _shut_down(self) -> None:
        for part in self._parts:
            part.stop()
        # The membership is kept while the loops release their partitions, which takes about as long as a drain.
        while any(loop.thread.is_alive() and not loop.stuck for loop in self.loops):
            if not self._withdrawal.outside:
                with suppress(CoordinationError):
                    self.coordinator.tick()
            for loop in self.loops:
                loop.thread.join(self.coordinator.tick_interval / len(self.loops))
        for loop in self.loops:
            if loop.thread.is_alive():
                log.warning(
                    "shard_abandoned shard=%s: the database does not answer, so the node stops without it",
                    loop.shard.name,
                )
        self.coordinator.close()  # first, because other nodes wait for the released partitions
        self.publisher.close()
        self._delayed_sender.thread.join(_SENDER_TIMEOUT)
        log.info("beat_stopped node=%s", self.coordinator.node_id)


def run(settings: Settings) -> int:
    """Run a node in this process until a signal; return the exit code."""
    node = Node(settings)

    def stop(_number: int, count: int) -> None:
        if count > 1:
            os._exit(1)
        node.stop()

    on_stop_signal(stop)
    node.run_forever()
    return 0
