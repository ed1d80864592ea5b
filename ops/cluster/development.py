"""`make compose-test`: `docker compose up` with a Django project in its own image, as docs/start/compose.md describes.

    python -m cluster.development [--official]       (PYTHONPATH=ops)

Each kind of task must succeed and appear in Flower, this machine and the cluster must reach each other, and a killed
node must miss no time.
"""

from __future__ import annotations

import argparse
import ipaddress
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import psycopg
import redis
from celery import Celery

from cluster.engine import ROOT, Cluster, ClusterError, docker, wait
from cluster.load import Wave, call_api, judge, next_second

PATIENCE = 240.0  # seconds for each step
APPLICATION = {
    "APP_DIR": str(Path(__file__).with_name("app")),
    "APP_IMAGE": "tocsin-test/shop:dev",
    "DJANGO_SETTINGS_MODULE": "shop_settings",
    "TOCSIN_WORKFLOWS": "shop",
    "TOCSIN_CELERY_APP": "shop",
}


def build_application(*, official: bool) -> None:
    """Build the project's image from its Dockerfile, its pins and tocsin's wheel."""
    if not official:
        subprocess.run(
            [ROOT / "ops/offline/images.sh", "servers"], check=True
        )  # with the base and the certificates
    with tempfile.TemporaryDirectory() as context:
        shutil.copytree(APPLICATION["APP_DIR"], context, dirs_exist_ok=True)
        shutil.copytree(ROOT / "compose/tocsin", Path(context, "certificates"))
        subprocess.run(
            [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", ROOT], cwd=context, check=True
        )
        base = [] if official else ["--build-arg=BASE_IMAGE=tocsin-base:python"]
        docker("build", "--network=host", *base, "--tag", APPLICATION["APP_IMAGE"], context)


@contextmanager
def local_service() -> Iterator[tuple[str, list[str]]]:
    """Serve on the address of this machine that containers reach; yield the URL and the log, as the witness has it."""
    log: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            log.append(json.dumps({"received_at": time.time_ns(), "headers": headers}))
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            """Print nothing."""

    (network,) = json.loads(docker("network", "inspect", "bridge"))
    subnet = ipaddress.ip_network(network["IPAM"]["Config"][0]["Subnet"])
    with HTTPServer((str(subnet[1]), 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://host.docker.internal:{server.server_port}/", log
        server.shutdown()


def wait_for_success(cluster: Cluster, job: str) -> None:
    """Wait until a job exists and one of its runs has succeeded."""

    def runs() -> Any:
        names = [item["name"] for item in call_api(f"{cluster.api}/jobs")["items"]]
        return call_api(f"{cluster.api}/jobs/name:{job}/runs")["items"] if job in names else []

    wait(PATIENCE, lambda: "succeeded" in [run["status"] for run in runs()], lambda: f"{job}: {runs()[:2]}")
    print(f"the job {job} has succeeded", flush=True)


def check_tasks(cluster: Cluster) -> None:
    """Check the sample jobs and the mounted code, in the API and in Flower."""
    for job in ("hello", "container"):
        cluster.execute("api", "tocsin", "job", "run", job, "--wait")
    for job in ("hello", "container", "beat.count"):
        wait_for_success(cluster, job)
    start = "tocsin workflow start shop.order tea --wait -o name"
    run = call_api(f"{cluster.api}/runs/{cluster.execute('api', *start.split()).strip()}")
    if run["output"]["text"] != "250":
        raise ClusterError(f"the workflow shop.order has the output {run['output']}")
    print("the workflow shop.order has returned 250", flush=True)

    def missing_in_flower() -> set[str]:
        url = f"http://127.0.0.1:{cluster.ports['FLOWER_PORT']}/api/tasks?state=SUCCESS"
        return expected - {task["name"] for task in call_api(url).values()}

    expected = {"tocsin.run.http", "tocsin.run.docker", "tocsin.run.workflow", "shop.count"}
    wait(PATIENCE, lambda: not missing_in_flower(), lambda: f"Flower lacks {missing_in_flower()}")
    print(f"Flower shows {', '.join(sorted(expected))}", flush=True)


def check_ports(cluster: Cluster) -> None:
    """Use the servers from this machine, with the addresses of the manual."""
    ports = cluster.ports
    with psycopg.connect(f"postgresql://tocsin:tocsin@127.0.0.1:{ports['POSTGRES_PORT']}/tocsin") as database:
        database.execute("SELECT count(*) FROM jobs")
    with Celery(broker=f"amqp://tocsin:tocsin@127.0.0.1:{ports['RABBITMQ_PORT']}//").connection() as broker:
        broker.connect()
    if not redis.Redis("127.0.0.1", ports["REDIS_PORT"]).keys("celery-task-meta-*"):
        raise ClusterError("Redis has no result of a Celery task")
    with socket.create_connection(("127.0.0.1", ports["ZOOKEEPER_PORT"]), PATIENCE) as zookeeper:
        zookeeper.sendall(b"srvr")
        if b"Mode: standalone" not in zookeeper.makefile("rb").read():
            raise ClusterError("ZooKeeper does not respond on its published port")
    print("this machine reaches PostgreSQL, RabbitMQ, Redis and ZooKeeper", flush=True)


def check_killed_node(cluster: Cluster) -> None:
    """Kill a node while jobs call a service on this machine every second."""
    with local_service() as (url, log):
        wave = Wave(name="local", jobs=10, start=next_second(10), seconds=20, url=url)
        wave.create(cluster.api)
        wait(PATIENCE, lambda: len(log) >= 3 * wave.jobs, lambda: "the jobs do not reach this machine")
        docker("kill", cluster.container("node-1"))
        wait(PATIENCE, lambda: not judge(wave, log).missed, lambda: str(judge(wave, log)))
    if not (verdict := judge(wave, log)).good:
        raise ClusterError(str(verdict))
    print(f"with node-1 killed: {verdict}", flush=True)


def main() -> None:
    """Run the test. Raises ClusterError."""
    parser = argparse.ArgumentParser(prog="make compose-test", description=__doc__.splitlines()[0])
    parser.add_argument("--official", action="store_true", help="pull the official images")
    build_application(official=(official := parser.parse_args().official))
    with Cluster(official=official, **APPLICATION) as cluster:
        cluster.up()
        check_tasks(cluster)
        check_ports(cluster)
        print(cluster.execute("api", "tocsin", "doctor"), end="")
        check_killed_node(cluster)
    print("passed")


if __name__ == "__main__":
    try:
        main()
    except ClusterError as error:
        sys.exit(f"failed: {error}")
