"""Loss of one of three zones under load: how many runs are missed or doubled, and how late the others start.

    make zone-loss [ARGS="--jobs 60 --detection 5"]

Each zone has a ZooKeeper server, a RabbitMQ server, a node and a worker. The first zone also has the primary
PostgreSQL server, and the second its synchronous standby. All processes of the first zone are killed together. The
standby is promoted after `--detection` seconds, the time that a failover manager takes to notice the loss, and the
database's address then points to it. All settings of tocsin have their default values.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from chaos.cluster import Cluster, Shape
from chaos.failover import jobs, lateness, missing, quiet, repeated, tell
from chaos.trial import arrivals

ZONES = Shape(nodes=3, workers=3, databases=1, rabbits=3, zookeepers=3, short_leases=False)
_AFTERWARDS = 40.0  # seconds of load after the failover


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """Effects of the loss."""

    failover: float  # seconds until the standby accepted writes
    missing: int  # scheduled times without a run
    repeated: int  # attempts that were executed more than once
    retried: int  # runs that needed a further attempt, also if the first one had not reached the target
    delays: list[float]  # seconds from scheduled time to request, for the runs since the loss


def lose_zone(cluster: Cluster, count: int, detection: float) -> Loss:
    """Kill the first zone of a cluster, and return the effects on `count` jobs that run every second."""
    database = cluster.databases[0]
    standby = database.add_standby()
    jobs(cluster, count)
    time.sleep(15)
    lost_at = time.time()
    for name in ("beat0", "worker0"):
        cluster.members[name].alive.kill()
    database.kill()
    cluster.rabbits.nodes[0].kill()
    assert cluster.ensemble is not None
    cluster.ensemble.servers[0].kill()
    time.sleep(detection)
    database.promote(standby)
    for member in cluster.members.values():
        for relay in member.links("pg"):
            relay.lead_to(database.port)
            relay.cut()
    failover = time.time() - lost_at
    time.sleep(_AFTERWARDS)
    until = time.time()
    quiet(cluster)
    since = lost_at - 5
    attempts = {(a.run, a.attempt) for a in arrivals(cluster.witness.log_path, since)}
    return Loss(
        failover=failover,
        missing=missing(cluster, since, until, count),
        repeated=repeated(cluster, since, until),
        retried=len({run for run, attempt in attempts if attempt > 1}),
        delays=lateness(cluster, lost_at - 1, until),
    )


def main() -> int:
    """Measure once; the exit code is 1 if a run was missed or doubled."""
    parser = argparse.ArgumentParser(prog="make zone-loss", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=60)
    parser.add_argument("--detection", type=float, default=5.0)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="tocsin-zone-") as directory,
        Cluster(Path(directory), ZONES) as cluster,
    ):
        loss = lose_zone(cluster, options.jobs, options.detection)
    print(f"the standby accepted writes after {loss.failover:.1f} s")
    print(f"missing {loss.missing}, repeated {loss.repeated}, with a further attempt {loss.retried}")
    tell("runs from the loss on", loss.delays)
    return 1 if loss.missing or loss.repeated else 0


if __name__ == "__main__":
    sys.exit(main())
