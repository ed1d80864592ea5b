"""Fault injection and recovery. The sequence of faults is drawn from the seed.

A fault function injects a fault, holds it for the configured time and reverts it. In any case, `heal` restores the
whole cluster afterwards.
"""

from __future__ import annotations

import signal
import time
from uuid import uuid4

import psycopg

from chaos import server_faults
from chaos.cluster import WORKER_SLOTS, Cluster, Shape
from chaos.history import Fault, instant
from chaos.scene import GUEST, Break, Scene
from chaos.times import settled_at
from tests.support.databases import scalar
from tests.support.receiver import Receiver
from tests.support.services import FAKETIME
from tocsin import Client

# Each has one run per second. Creating a job for every run would overload a small machine and delay other jobs.
_HANGING_JOBS = 100


def _kill(role: str) -> Break:
    def fault(scene: Scene) -> str:
        member = scene.one(role)
        member.alive.kill()
        scene.stop.wait(min(scene.seconds, 6))
        scene.cluster.start(member)
        return member.name

    return fault


def _pause(role: str) -> Break:
    """Return a fault that pauses a member until its lease and session have expired, then resumes it."""

    def fault(scene: Scene) -> str:
        member = scene.one(role)
        member.alive.pause()
        scene.hold()
        member.alive.resume()
        return member.name

    return fault


def _part(role: str, kind: str) -> Break:
    """Return a fault that drops traffic between a member and all servers of a kind, in one or both directions."""

    def fault(scene: Scene) -> str:
        member = scene.one(role)
        requests, answers = scene.dice.choice([(True, True), (True, True), (True, False), (False, True)])
        for relay in member.links(kind):
            relay.swallow_requests, relay.swallow_answers = requests, answers
        scene.hold()
        for relay in member.links(kind):
            relay.heal()
        direction = "" if requests and answers else " requests" if requests else " answers"
        return f"{member.name}-{kind}{direction}"

    return fault


def _cut(role: str) -> Break:
    """Return a fault that repeatedly closes all connections of one member."""

    def fault(scene: Scene) -> str:
        member = scene.one(role)
        deadline = time.monotonic() + scene.seconds
        while time.monotonic() < deadline and not scene.stop.wait(scene.dice.uniform(0.1, 1)):
            for relay in member.relays.values():
                relay.cut()
        return member.name

    return fault


def _terminate(scene: Scene) -> str:
    member = scene.one("beat")
    member.alive.terminate()
    scene.cluster.start(member)
    return member.name


def _lost_commit(scene: Scene) -> str:
    """Drop the responses to commits at random intervals."""
    member = scene.dice.choice([*scene.members("beat"), *scene.members("worker"), *scene.members("api")])
    deadline = time.monotonic() + scene.seconds
    while time.monotonic() < deadline and not scene.stop.wait(scene.dice.uniform(0.2, 1)):
        for relay in member.links("pg"):
            # A worker's statements are prepared and commit by themselves; their arguments are arrays of keys.
            relay.trap = b"COMMIT" if member.role != "worker" else b'{"'
    for relay in member.links("pg"):
        relay.heal()
    return member.name


def _come_and_go(scene: Scene) -> str:
    """Make an extra node join and leave every five seconds."""
    member = scene.cluster.members.get(GUEST) or scene.cluster.add("beat", GUEST, zone=GUEST)
    deadline = time.monotonic() + scene.seconds
    while time.monotonic() < deadline and not scene.stop.is_set():
        scene.cluster.start(member)
        scene.stop.wait(5)
        member.alive.send_signal(scene.dice.choice([signal.SIGTERM, signal.SIGKILL]))
        member.alive.wait(40)
    return GUEST


def _wrong_clock(scene: Scene) -> str:
    """Replace a node with one whose clock is off by 30 seconds."""
    member = scene.one("beat")
    member.alive.terminate()
    original_env = dict(member.env)
    shift = scene.dice.choice(["+30s", "-30s"])
    member.env |= {
        "LD_PRELOAD": str(FAKETIME.file()),
        "FAKETIME": shift,
        "DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    scene.cluster.start(member)
    scene.hold()
    member.alive.terminate()
    member.env = original_env
    scene.cluster.start(member)
    return f"{member.name} {shift}"


def _hanging_target(scene: Scene) -> str:
    """Let more runs than the workers have slots call a further target, which responds only at the end."""
    count = (WORKER_SLOTS + 50) * len(scene.members("worker"))
    log = scene.cluster.directory / f"hanging-{uuid4().hex[:8]}.jsonl"
    with Receiver(log) as target, Client(scene.cluster.api_url, timeout=60) as client:
        end = time.time() + 1 + count / _HANGING_JOBS
        schedule = {"every": "1s", "end": instant(end).isoformat()}
        job = {"task": {"http": {"url": f"{target.url}/hold"}}, "schedule": schedule}
        jobs = [{"job": {"name": f"{log.stem}-{number}", **job}} for number in range(_HANGING_JOBS)]
        client.request("POST", "/jobs/apply", {"jobs": jobs})
        scene.stop.wait(end - time.time())
        scene.hold()
        target.release()
        target.wait_for(lambda request: request.path == "/hold", count=_count_runs(scene.cluster, log.stem))
    return ""


def _count_runs(cluster: Cluster, job_prefix: str) -> int:
    query = "SELECT count(*) FROM runs JOIN jobs USING (job_id) WHERE starts_with(name, %s)"
    count = 0
    for database in cluster.databases:
        with psycopg.connect(database.url) as conn:
            count += scalar(conn, query, job_prefix)
    return count


def _nothing(scene: Scene) -> str:
    return ""


CHEAP: dict[str, Break] = {
    "kill-beat": _kill("beat"),
    "pause-beat": _pause("beat"),
    "kill-worker": _kill("worker"),
    "pause-worker": _pause("worker"),
    "stop-beat": _terminate,
    "cut-beat": _cut("beat"),
    "cut-worker": _cut("worker"),
    "part-beat-postgres": _part("beat", "pg"),
    "part-beat-rabbitmq": _part("beat", "mq"),
    "part-worker-postgres": _part("worker", "pg"),
    "part-worker-rabbitmq": _part("worker", "mq"),
    "lost-commit": _lost_commit,
    "hanging-target": _hanging_target,
    "slow-postgres": server_faults.slow_postgres,
    "silent-postgres": server_faults.silent_postgres,
    "isolation-level": server_faults.isolation_level,
    "connection-limit": server_faults.connection_limit,
    "restart-postgres": server_faults.restart_postgres,
}
FULL: dict[str, Break] = CHEAP | {
    "kill-rabbitmq-leader": server_faults.kill_rabbit,
    "pause-rabbitmq-leader": server_faults.pause_rabbit,
    "memory-alarm": server_faults.memory_alarm,
    "come-and-go": _come_and_go,
    "outage": server_faults.outage,
    "blackout": server_faults.blackout,
    "wrong-clock": _wrong_clock,
    "kill-zookeeper-leader": server_faults.kill_zookeeper,
    "pause-zookeeper-leader": server_faults.pause_zookeeper,
    "part-beat-zookeeper": _part("beat", "zk"),
}


def is_possible(kind: str, shape: Shape) -> bool:
    """Return whether a cluster of this shape has the server that the fault concerns."""
    if "zookeeper" in kind:
        return shape.zookeepers > 1
    return shape.rabbits > 0 or not ("rabbitmq" in kind or kind == "memory-alarm")


def run(scene: Scene, names: list[str], until: float, calm: float) -> list[Fault]:
    """Inject the faults in order, about `calm` seconds apart, until the monotonic time `until`.

    A name is a fault kind, optionally with a target member: `pause-beat:beat0`.
    """
    injected_faults: list[Fault] = []
    for name in names:
        if scene.stop.wait(calm * scene.dice.uniform(0.5, 1.5)) or time.monotonic() > until:
            break
        kind, _, scene.target = name.partition(":")
        if kind == "hanging-target":
            # An earlier fault would excuse the delays that this one must not cause, and compete for the cores.
            scene.stop.wait(settled_at(injected_faults) - time.time())
        start = time.time()
        target = (_nothing if kind == "none" else FULL[kind])(scene)
        injected_faults.append(Fault(kind=kind, target=target, start=start, end=time.time()))
        print(f"    {kind} {target} {injected_faults[-1].end - start:.1f} s", flush=True)
    return injected_faults


def heal(cluster: Cluster) -> None:
    """Restore all connections, and resume or restart the members."""
    for member in cluster.members.values():
        for relay in member.relays.values():
            relay.heal()
        if member.name != GUEST:
            member.alive.resume()
            if not member.alive.running:
                cluster.start(member)
