"""`tocsin worker --processes`: several workers that start, work, restart and stop as one unit."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections.abc import Iterator

import httpx
import psutil
import pytest

from tests.support.patience import PATIENCE, eventually
from tests.support.process_table import family
from tests.support.processes import Process
from tests.support.reaper import wait_for_end
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher
from tocsin_cli.exits import ExitCode

READY = r"worker_ready worker=\S+-(\d+)-\w+ tiers"


@pytest.fixture
def two(database_url: str, redis_url: str) -> Iterator[Process]:
    """The command with two processes, both ready."""
    env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_BROKER_URL": redis_url}
    command = [sys.executable, "-m", "tocsin_cli", "worker", "--processes", "2", "--tier", "default"]
    with Process(command, env=env, name="worker") as process:
        process.wait_for_line(READY, skip=1)
        yield process


def pids(process: Process, count: int) -> list[int]:
    """Return the processes that have reported ready, in that order."""
    return [int(process.wait_for_line(READY, skip=number)[1]) for number in range(count)]


@pytest.mark.slow
def test_dead_worker_is_replaced_and_all_stop_together(
    two: Process, redis_url: str, table: Table, receiver: Receiver
) -> None:
    first, second = pids(two, 2)
    os.kill(first, signal.SIGKILL)
    two.wait_for_line(r"process_ended process=\d code=-9 pause_s=0.5")
    third = pids(two, 3)[2]
    held = table.run(table.job(f"{receiver.url}/hold"))
    publisher(redis_url)(held)
    receiver.wait_for()
    two.send_signal(signal.SIGTERM)
    two.wait_for_line("worker_draining runs=1")
    receiver.release()
    assert two.wait() == 0
    assert table.read(held) == "succeeded", "the first signal lets runs end"
    assert wait_for_end([second, third], 0) == []


@pytest.mark.gate
@pytest.mark.long
def test_drained_workers_are_not_restarted_and_the_last_stops_the_supervisor(
    database_url: str, redis_url: str, table: Table
) -> None:
    env = {
        "TOCSIN_DATABASE_URL": database_url,
        "TOCSIN_BROKER_URL": redis_url,
        "TOCSIN_HEARTBEAT_INTERVAL": "0.5",
    }
    command = [sys.executable, "-m", "tocsin_cli", "worker", "--processes", "2"]
    with Process(command, env=env, name="worker") as process:
        first, _ = pids(process, 2)
        drain = "UPDATE workers SET duty = 'draining' WHERE worker_id LIKE %s"
        table.conn.execute(drain, (f"%-{first}-%",))
        process.wait_for_line(r"process_ended process=\d code=0")
        assert process.running
        table.conn.execute(drain, ("%",))
        assert process.wait() == 0
    assert len(re.findall(READY, process.text())) == 2


@pytest.mark.slow
def test_none_outlives_a_parent_that_was_killed(two: Process) -> None:
    children = pids(two, 2)
    os.kill(two.pid, signal.SIGKILL)
    wait_for_end([two.pid], PATIENCE)
    assert wait_for_end(children, PATIENCE) == []


@pytest.mark.gate
@pytest.mark.long
def test_failed_start_stops_the_supervisor_with_its_exit_code(database_url: str, redis_url: str) -> None:
    env = {
        "TOCSIN_DATABASE_URL": database_url,
        "TOCSIN_BROKER_URL": redis_url,
        "TOCSIN_DOCKER_URL": "unix:///nowhere.sock",
    }
    command = [sys.executable, "-m", "tocsin_cli", "worker", "--processes", "2"]
    with Process(command, env=env, name="worker") as process:
        assert process.wait() == 69
        assert "process_restarts_exhausted" in process.text()


@pytest.mark.ci_cases("-2")
@pytest.mark.slow
@pytest.mark.parametrize("processes", ["1", "2"])
@pytest.mark.parametrize("given", ["", "7"])
def test_workers_with_workflows_share_a_hash_seed(
    database_url: str, redis_url: str, processes: str, given: str
) -> None:
    env = {
        "TOCSIN_DATABASE_URL": database_url,
        "TOCSIN_BROKER_URL": redis_url,
        "TOCSIN_WORKFLOWS": "tocsin.workflows.canvas",
        "PYTHONHASHSEED": given,
    }
    command = [sys.executable, "-m", "tocsin_cli", "worker", "--processes", processes]
    with Process(command, env=env, name="worker", fresh=True) as process:
        for pid in pids(process, int(processes)):
            assert psutil.Process(pid).environ()["PYTHONHASHSEED"] == (given or "0")


@pytest.mark.slow
def test_api_processes_share_port_and_metrics_and_drain_together(database_url: str) -> None:
    command = [sys.executable, "-m", "tocsin_cli", "api", "--host", "127.0.0.1", "--processes", "2", "--port"]
    env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_API_DRAIN": "600"}
    with Process([*command, "0"], env=env, name="api") as process:
        (url,) = {process.wait_for_line(r"api_ready url=(\S+)", skip=number)[1] for number in range(2)}

        def get(path: str) -> httpx.Response:
            with httpx.Client(base_url=url, trust_env=False, verify=False) as http:
                return http.get(path)  # a new connection, which either process may get

        def cpu_seconds() -> float:
            return float(re.findall(r"^process_cpu_seconds_total (.+)", get("/metrics").text, re.M)[0])

        assert {get("/jobs").status_code for _ in range(20)} == {200}
        _, first, second = family(process.pid)
        before = cpu_seconds()
        os.kill(first, signal.SIGKILL)
        process.wait_for_line(r"process_ended process=\d code=-9")
        assert cpu_seconds() >= before > 0
        assert {get("/jobs").status_code for _ in range(10)} == {200}
        process.wait_for_line("api_ready", skip=2)
        metrics = get("/metrics").text
        assert 'duration_seconds_count{method="GET",route="/jobs",status="200"} 30.0' in metrics
        assert re.findall(r'^tocsin_build_info\{role="api",version="[^"]+"\} (.+)', metrics, re.M) == ["1.0"]

        with Process([*command, url.rpartition(":")[2]], env=env, name="other api") as other:
            assert other.wait() == ExitCode.INVALID
        process.send_signal(signal.SIGTERM)
        eventually(lambda: {get("/readyz").status_code for _ in range(20)} == {503})
        assert get("/jobs").status_code == 200
        assert process.terminate() == 0
        assert wait_for_end([second], 0) == []


def test_a_signal_during_the_start_of_the_children_is_a_clean_stop(database_url: str) -> None:
    command = [
        sys.executable,
        "-m",
        "tocsin_cli",
        "api",
        "--host",
        "127.0.0.1",
        "--processes",
        "2",
        "--port",
        "0",
    ]
    with Process(
        command, env={"TOCSIN_DATABASE_URL": database_url, "TOCSIN_API_DRAIN": "0"}, name="api"
    ) as process:
        eventually(psutil.Process(process.pid).children)
        assert process.terminate() == 0
