"""Create the sample jobs, print the addresses, and serve the target: `samples.py HOST:PORT API_PORT FLOWER_PORT`."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from tocsin_cli.client import Client
from tocsin_cli.dev.samples import apply_jobs, apply_samples
from tocsin_cli.dev.target import Target
from tocsin_cli.files.jobfile import load


def main(address: str, api_port: str, flower_port: str) -> None:
    """Run until the container stops."""
    with Client(os.environ["TOCSIN_API_URL"]) as client:
        names = apply_samples(client, f"http://{address}")
        jobs = load([str(Path(__file__).with_name("container.tocsin.yaml"))], os.environ).jobs
        apply_jobs(client, jobs)
    host, _, port = address.partition(":")
    Target(host, int(port))
    print("tocsin is ready")
    print(f"  Console  http://127.0.0.1:{api_port}/ui/")
    print(f"  Flower   http://127.0.0.1:{flower_port}")
    print(f"  Jobs     {', '.join(sorted([*names, *(job.name for job in jobs)]))}")
    print("Try   docker compose exec api tocsin job run hello --wait")
    signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
