"""One-minute outage of a Postgres server with half of the partitions: missed runs and effect on the other half.

Starts two PostgreSQL servers, RabbitMQ, an API, two nodes and two workers, with `--jobs` jobs a second on each
server. After half the time, the second server is unavailable for `--seconds` (`stop`: refuses connections,
`freeze`: does not respond). The receiver's own log must show that every job was executed for every second, and
exactly once on the healthy server. Prints the lateness of that server's runs before and during the outage.

    python ops/acceptance/shard_down.py --seconds 60 --how stop
    python ops/acceptance/shard_down.py --seconds 60 --how freeze

Limitation: all processes share one machine, so the catch-up load also affects the healthy server.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from platform_e2e.platform import Platform  # noqa: E402
from shards.outage import Outage, Seen, address, two_servers  # noqa: E402
from support.rabbitmq import RabbitNode  # noqa: E402
from support.receiver import Receiver  # noqa: E402


def measure(mode: str, seconds: int, jobs: int) -> Seen:
    """Run the outage scenario in a temporary directory."""
    with (
        tempfile.TemporaryDirectory() as directory,
        two_servers(Path(directory)) as servers,
        RabbitNode(Path(directory) / "rabbitmq") as rabbit,
        Receiver(Path(directory) / "receiver.jsonl") as receiver,
        Platform(address(servers), rabbit.url, watched=servers[0].url) as platform,
    ):
        for _ in range(2):
            platform.node()
            platform.worker()
        return Outage(platform, receiver, servers, jobs).run(mode, seconds)


def main() -> int:
    """Run the scenario and print the measurements."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--how", choices=["stop", "freeze"], default="stop")
    parser.add_argument("--jobs", type=int, default=20)
    options = parser.parse_args()
    measurements = measure(options.how, options.seconds, options.jobs)
    print(f"the other server was away for {measurements.away:.0f} s ({options.how}); nothing missed")
    print(measurements.line("lateness before", measurements.before))
    print(measurements.line("lateness during", measurements.during))
    print(measurements.line("the API's answers for jobs that are there, during", measurements.answers))
    print(
        f"first run of its jobs {measurements.back_after:.1f} s after it came back; its latest run {measurements.worst:.1f} s late"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
