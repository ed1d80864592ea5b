"""`make cluster-test`: compose.yaml with its overlay of replicated servers, under load and with killed containers.

    python -m cluster [--runs 5000] [--seconds 90] [--official]       (PYTHONPATH=ops)

1. The images are built and the cluster comes up; every service has to become healthy.
2. A wave of `--runs` runs goes through it.
3. Under a second wave of `--seconds` seconds, with workflows and delayed tasks, both nodes, a RabbitMQ
   container and the leading ZooKeeper container are killed (SIGKILL) one after the other, and started again.
4. All services must be healthy again. The witness's log is judged: no run or step missed or doubled, no task lost.
5. Everything is removed; nothing may be left.

Prints the reason and exits with 1 if any step fails.
"""

from __future__ import annotations

import argparse
import sys
import time
from datetime import UTC, datetime

from cluster.engine import Cluster, ClusterError, docker, wait
from cluster.load import Verdict, Wave, judge, live, next_second
from cluster.waiting_work import WaitingWork

RECOVERY_SECONDS = 240.0
SETTLE_SECONDS = 90.0
DOWN_SECONDS = 8.0  # downtime of a killed container
RATE = 100  # runs per second in the first wave
JOBS = 50  # jobs in the second wave


def main() -> int:
    """Run the test and return the exit code."""
    parser = argparse.ArgumentParser(prog="cluster", description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=5000, help="runs of the first wave")
    parser.add_argument("--seconds", type=int, default=90, help="length of the second wave, 60 at least")
    parser.add_argument("--official", action="store_true", help="pull the official images")
    options = parser.parse_args()
    if options.runs < RATE or options.seconds < 60:
        parser.error(f"--runs must be at least {RATE}, --seconds at least 60")
    started_at = time.monotonic()
    try:
        passed = tried(options)
    except ClusterError as error:
        say(f"failed: {error}")
        return 1
    say(f"{'passed' if passed else 'FAILED'} after {time.monotonic() - started_at:.0f} s")
    return 0 if passed else 1


def tried(options: argparse.Namespace) -> bool:
    """Start the cluster, run both waves and tear it down; return whether it passed. Raises ClusterError."""
    with Cluster("ops/cluster/compose.yaml", official=options.official) as cluster:
        cluster.up()
        calm = Wave(name="calm", jobs=RATE, start=next_second(25), seconds=options.runs // RATE)
        calm_verdict = wave(cluster, calm)
        say(f"calm: {calm_verdict}")
        storm = Wave(name="storm", jobs=JOBS, start=next_second(30), seconds=options.seconds)
        waiting_work = WaitingWork(cluster, storm)
        storm_verdict = wave(cluster, storm, breaking=True)
        say(f"under kills: {storm_verdict}")
        # The queue of the delayed tasks is not replicated, so it can be read only when its server is back.
        say(f"all healthy again {cluster.wait_healthy(RECOVERY_SECONDS):.0f} s after the last run")
        wait(
            SETTLE_SECONDS,
            lambda: not waiting_work.faults(witness_log(cluster)),
            lambda: "; ".join(waiting_work.faults(witness_log(cluster))[:20]),
        )
        say(f"under kills: {waiting_work}")
    leftovers = cluster.left()
    say(f"left over: {', '.join(leftovers) if leftovers else 'nothing'}")
    return calm_verdict.good and storm_verdict.good and not leftovers


def wave(cluster: Cluster, load: Wave, breaking: bool = False) -> Verdict:
    """Create the jobs, inject faults if `breaking`, and return the verdict once all runs end or time runs out."""
    load.create(cluster.api)
    if datetime.now(UTC) > load.start:
        raise ClusterError(f"the jobs of {load.name} were made too late for their start")
    if breaking:
        break_things(cluster, load)
    remaining = (load.end - datetime.now(UTC)).total_seconds()
    time.sleep(max(0.0, remaining))
    started_at = time.monotonic()
    while time.monotonic() - started_at < SETTLE_SECONDS:
        if not judged(cluster, load).missed and not live(load, cluster.api):
            break
        time.sleep(1)
    return judged(cluster, load)


def judged(cluster: Cluster, load: Wave) -> Verdict:
    """Return the verdict for the current contents of the witness's log."""
    return judge(load, witness_log(cluster))


def witness_log(cluster: Cluster) -> list[str]:
    """Return a line for each call that the witness has received."""
    return cluster.execute("witness", "cat", "/tmp/calls.jsonl").splitlines()


def break_things(cluster: Cluster, load: Wave) -> None:
    """Kill four containers, each in the middle of its quarter of the wave."""
    victims = ("node-1", "rabbitmq", "node-2", zookeeper_leader(cluster))
    for number, service in enumerate(victims):
        kill_at = load.start.timestamp() + load.seconds * (1 + 2 * number) / 8 - DOWN_SECONDS / 2
        time.sleep(max(0.0, kill_at - time.time()))
        container = cluster.container(service)
        docker("kill", container)
        say(f"killed {service}, {time.time() - load.start.timestamp():.0f} s into the wave")
        time.sleep(DOWN_SECONDS)
        docker("start", container)


def zookeeper_leader(cluster: Cluster) -> str:
    """Return the service that leads the ensemble. Raises ClusterError if there is no leader."""
    script = "exec 3<>/dev/tcp/127.0.0.1/2181; printf srvr >&3; cat <&3"
    for service in ("zookeeper", "zookeeper-2", "zookeeper-3"):
        if "Mode: leader" in cluster.execute(service, "bash", "-c", script):
            return service
    raise ClusterError("no ZooKeeper server leads")


def say(text: str) -> None:
    """Print a progress line immediately."""
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main())
