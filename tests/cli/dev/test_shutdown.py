"""However a dev server ends, it leaves nothing behind except the data it was configured to keep."""

from __future__ import annotations

import os
import signal
import socket
from pathlib import Path

import pytest

from tests.cli.dev.dev_process import Dev
from tests.support.patience import PATIENCE
from tests.support.process_table import command_of

pytestmark = pytest.mark.integration


def _stop(dev: Dev, number: signal.Signals) -> None:
    """End a server that has executed a run, and assert that everything ends with it."""
    before = dev.processes()
    assert len(before) >= 8
    dev.process.signal_group(number)
    assert dev.process.wait(PATIENCE) == 0
    dev.assert_gone(before, 0)  # the server exits last
    assert "stopped; runs: " in dev.process.text("stderr")
    assert "succeeded" in dev.process.text("stderr").splitlines()[-1]


@pytest.mark.gate
@pytest.mark.long
def test_stop_during_the_start(tmp_path: Path) -> None:
    dev = Dev(tmp_path, arguments=("--verbose",)).launch()
    with dev.process:
        dev.process.wait_for_line("starting PostgreSQL")
        before = dev.processes()
        dev.process.signal_group(signal.SIGINT)
        assert dev.process.wait(PATIENCE) == 0
        dev.assert_gone(before, 0)
    assert dev.process.text("stdout") == ""


@pytest.mark.long
def test_second_signal_kills(tmp_path: Path) -> None:
    with Dev(tmp_path) as dev:
        before = dev.processes()
        for pid in before:
            if pid != dev.process.pid and "tocsin_cli.dev.child" in command_of(pid):
                os.kill(pid, signal.SIGSTOP)  # nothing drains any more
        dev.process.signal_group(signal.SIGINT)
        dev.process.wait_for_line("stopping; press Ctrl-C again to kill")
        dev.process.signal_group(signal.SIGINT)
        assert dev.process.wait(PATIENCE) == 130
        dev.assert_gone(before)


@pytest.mark.long
def test_worker_that_dies_is_started_again_and_kill_9_leaves_nothing(tmp_path: Path) -> None:
    with Dev(tmp_path) as dev:
        (worker,) = [pid for pid in dev.processes() if command_of(pid).endswith("dev.child worker")]
        os.kill(worker, signal.SIGKILL)
        dev.process.wait_for_line(r"worker exited \(exit code -9\); restarting in 0.5 s", stream="stderr")
        assert dev.cli("job", "run", "hello", "--wait", "--timeout", f"{PATIENCE:.0f}s").code == 0
        (again,) = [pid for pid in dev.processes() if command_of(pid).endswith("dev.child worker")]
        assert again != worker
        before = dev.processes()
        os.kill(dev.process.pid, signal.SIGKILL)
        assert dev.process.wait() == -signal.SIGKILL
        dev.assert_gone(before)


@pytest.mark.slow
def test_database_that_dies_ends_the_server(tmp_path: Path) -> None:
    with Dev(tmp_path) as dev:
        before = dev.processes()
        (postgres,) = [pid for pid in before if "/bin/postgres -D" in command_of(pid)]
        os.kill(postgres, signal.SIGKILL)
        assert dev.process.wait(PATIENCE) == 6
        dev.assert_gone(before)
    assert "error: postgres exited, and the dev server cannot run without it" in dev.process.text("stderr")


@pytest.mark.long
def test_two_servers_run_concurrently_despite_a_taken_port(dev: Dev, tmp_path: Path) -> None:
    with Dev(tmp_path, port=dev.port, arguments=("--no-sample", "--verbose")) as second:
        assert second.url != dev.url
        assert f"{dev.port} is in use" in second.process.text("stdout")
        canary = second.process.wait_for_line(r"canary (run_\w+) succeeded", stream="stderr")[1]
        assert second.json("run", "get", canary)["status"] == "succeeded"
        assert second.json("job", "list") == []
        assert dev.json("job", "get", "hello")["name"] == "hello"
        with socket.create_connection(("127.0.0.1", dev.port)):
            pass


@pytest.mark.slow
def test_signal_to_the_group_stops_everything_and_data_is_kept(tmp_path: Path) -> None:
    keep = ("--data", str(tmp_path / "kept"))
    tmp_path.chmod(0o755)
    with Dev(tmp_path, arguments=keep) as dev:
        assert f"stored in {tmp_path / 'kept'}" in dev.process.text("stdout")
        ran = dev.cli("job", "run", "hello", "--wait", "--timeout", "30s", "-o", "name").out.strip()
        assert dev.cli("job", "create", "mine", "--url", "http://127.0.0.1:9/").code == 0
        assert dev.cli("job", "pause", "flaky", "--reason", "noise").code == 0
        job_id = dev.json("job", "get", "hello")["jobId"]
        _stop(dev, signal.SIGINT)
    with Dev(tmp_path, arguments=keep) as dev:
        assert dev.json("job", "get", "hello")["jobId"] == job_id
        assert dev.json("run", "get", ran)["status"] == "succeeded"
        assert dev.json("job", "get", "mine")["name"] == "mine"
        assert dev.json("job", "get", "flaky")["pauseReason"] == "noise"
        second = Dev(tmp_path / "second", arguments=keep).launch()
        with second.process:
            assert second.process.wait(PATIENCE) == 6
        assert "is in use by process" in second.process.text("stderr")
        assert dev.cli("job", "run", "hello", "--wait", "--timeout", "30s").code == 0
        _stop(dev, signal.SIGTERM)


@pytest.mark.slow
@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.1", "example.com"])
def test_only_loopback(host: str, tmp_path: Path) -> None:
    dev = Dev(tmp_path, arguments=("--host", host)).launch()
    with dev.process:
        assert dev.process.wait() == 2
    assert "is not a loopback address" in dev.process.text("stderr")
    assert "tocsin api" in dev.process.text("stderr").splitlines()[-1]
