"""The process wrapper and the session's leftover check."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.paths import APPS, ROOT
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tests.support.reaper import marked, wait_for_end
from tests.support.session import Session

pytestmark = pytest.mark.integration

_ECHO = "import sys\nprint('out 1', flush=True)\nprint('err 2', file=sys.stderr, flush=True)\n"
_PAUSE = _ECHO + "import signal\nsignal.pause()\n"
_WITH_CHILD = """
import subprocess, signal
child = subprocess.Popen(['sleep', '600'])
print(child.pid, flush=True)
signal.pause()
"""


def _python(code: str) -> Process:
    return Process([sys.executable, "-c", code], name="child")


def test_lines_are_found_on_either_stream() -> None:
    with _python(_PAUSE) as child:
        assert child.wait_for_line(r"err (\d)")[1] == "2"
        assert child.wait_for_line(r"out (\d)", stream="stdout")[1] == "1"
        assert (child.text("stdout"), child.text("stderr")) == ("out 1", "err 2")


def test_missing_line_fails_with_the_output() -> None:
    with (
        _python(_ECHO) as child,
        pytest.raises(AssertionError, match=r"(?s)the process ended first.*o\| out 1"),
    ):
        child.wait_for_line("never")
    with _python(_PAUSE) as child:
        child.wait_for_line("err")
        with pytest.raises(AssertionError, match="not within"):
            child.wait_for_line("never", timeout=0.01)


def test_every_way_to_end() -> None:
    with _python(_PAUSE) as child:
        child.wait_for_line("err")
        assert child.terminate() == -signal.SIGTERM
    with _python(_PAUSE) as child:
        child.pause()
        assert psutil.Process(child.pid).status() == psutil.STATUS_STOPPED
        child.resume()
        child.wait_for_line("err")
        child.pause()
    assert child.returncode == -signal.SIGTERM
    child = _python(_PAUSE)
    child.kill()
    assert child.returncode == -signal.SIGKILL


def test_children_end_with_the_group() -> None:
    with _python(_WITH_CHILD) as child:
        grandchild = int(child.wait_for_line(r"(\d+)")[1])
    assert wait_for_end([grandchild], 5) == []


def test_leftover_is_named_and_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.session._END_SECONDS", 0.5)
    monkeypatch.setenv("TOCSIN_TEST_SESSION", "")  # restored afterwards
    session = Session()
    session.begin()
    with subprocess.Popen(["sleep", "600"]) as left:
        [leftover] = session.end()
        assert (leftover.pid, leftover.command) == (left.pid, "sleep 600")
        assert left.wait(PATIENCE) == -signal.SIGKILL
    assert session.end() == []


def test_program_that_is_being_started_is_found(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """As the kernel shows one between the two halves of execve: without an environment, then with it."""
    empty_readings: list[dict[str, str]] = [{}, {}]
    real = psutil.Process.environ

    def environ(process: psutil.Process) -> object:
        return empty_readings.pop() if process.pid == child.pid and empty_readings else real(process)

    with subprocess.Popen(
        [sys.executable, "-c", _PAUSE], env={**os.environ, "TOCSIN_TEST_SESSION": "mine"}
    ) as child:
        monkeypatch.setattr(psutil.Process, "environ", environ)
        try:
            assert marked("mine") == [child.pid]
        finally:
            child.kill()
    assert not empty_readings


_INNER = """
import os, subprocess
def test_it(redis_url):
    child = subprocess.Popen(['sleep', '600'], start_new_session=True)
    print('started', child.pid, redis_url, flush=True)
    os.kill(os.getpid(), {signal})
    child.wait()
"""


def _pytest(directory: Path) -> list[str]:
    """Run a separate pytest session. With the shared temporary folder it would first clean up old sessions."""
    options = [
        "-p",
        "no:cacheprovider",
        "--disable-plugin-autoload",
        "-p",
        "xdist",
        f"--basetemp={directory / 'temporary'}",
    ]
    return [sys.executable, "-m", "pytest", *options, str(directory)]


@pytest.mark.ci_cases("9")
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_no_process_outlives_an_interrupted_pytest(number: signal.Signals, tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text((ROOT / "tests/conftest.py").read_text())
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "test_inner.py").write_text(_INNER.format(signal=int(number)))
    command = [*_pytest(tmp_path), "-s"]
    with Process(command, env={"PYTHONPATH": f"{ROOT}:{APPS}"}, cwd=tmp_path, name="inner pytest") as inner:
        child = int(inner.wait_for_line(r"started (\d+)")[1])
        inner.wait(240)
        assert wait_for_end([child], 60) == []


_LEAVES_ONE = """
import subprocess
def test_it():
    subprocess.Popen(['sleep', '600'], start_new_session=True)
"""


@pytest.mark.long
@pytest.mark.parametrize("workers", ["0", "1"])
def test_session_that_leaves_a_process_fails_and_names_it(workers: str, tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text((ROOT / "tests/conftest.py").read_text())
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "test_inner.py").write_text(_LEAVES_ONE)
    command = [*_pytest(tmp_path), "-n", workers]
    with Process(command, env={"PYTHONPATH": f"{ROOT}:{APPS}"}, cwd=tmp_path, name="inner pytest") as inner:
        assert inner.wait(240) == 1
        inner.wait_for_line(r"\d+ sleep 600")


@pytest.mark.gate
@pytest.mark.long
def test_process_is_seen_through_a_descriptor_that_select_does_not_know() -> None:
    held = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    try:
        with Process([sys.executable, "-m", "tocsin_cli", "--version"], name="forked") as child:
            assert child.wait() == 0
    finally:
        for descriptor in held:
            os.close(descriptor)
