"""The ways a container can end are distinguished, and nothing is left behind."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.docker import IMAGE, DockerEngine
from tests.support.patience import growing_limits
from tests.support.platform import Platform
from tests.support.processes import Process

ONCE = {"retryPolicy": {"maxAttempts": 1}}
Make = Callable[..., str]


def test_container_runs_and_its_output_is_kept(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    script = "echo out; echo err >&2; echo $TOCSIN_JOB $TOCSIN_ATTEMPT $GREETING; id -u; cat /proc/1/status | head -1"
    run = platform.wait_for_end(platform.trigger(docker_job("say", script, env={"GREETING": "hello"})))
    assert (run["status"], run["attempt"]) == ("succeeded", 1), run
    text = run["output"]["text"]
    assert {"out", "err", "say 1 hello", "65534"} <= set(text.splitlines())
    assert engine.containers(label="tocsin.run") == []


# The engine receives the out-of-memory event concurrently with the exit, so an immediate exit may be reported as an
# exit code (see `ending`). The "oom" script therefore keeps running for a moment.
# script, container → reason, part of the error
FAILURES: dict[str, tuple[str, dict[str, Any], str, str]] = {
    "exit": ("exit 1", {}, "exit_code", "exit code 1"),
    "exit-137": ("exit 137", {}, "signal", "137"),
    "segv": ("kill -SEGV $$", {}, "signal", "SIGSEGV"),
    "oom": ("head -c 100000000 /dev/zero | tail; sleep 2; exit 3", {"memory": "16Mi"}, "out_of_memory", "memory"),
    "image": ("true", {"image": "tocsin-test/nothing:1", "pull": "never"}, "image_missing", "nothing"),
    "program": ("true", {"command": ["/bin/nothing"]}, "exit_code", "127"),
    "read-only": ("echo x > /bin/x", {}, "exit_code", "exit code 1"),
}  # fmt: skip


@pytest.mark.slow
def test_failures_have_different_reasons(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    started = {
        name: platform.trigger(docker_job(name, script, job=ONCE, **container))
        for name, (script, container, _, _) in FAILURES.items()
    }
    for name, run_id in started.items():
        reason, error_part = FAILURES[name][2:]
        run = platform.wait_for_end(run_id)
        assert (name, run["status"], run["reason"]) == (name, "failed", reason), run
        assert error_part in run["error"], (name, run["error"])
    assert engine.containers(label="tocsin.run") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "grace", "code"),
    [
        ("echo begun; sleep 600", "60s", 143),
        ("trap '' TERM; echo begun; sleep 600 & wait; sleep 600", "1s", 137),
    ],
    ids=["obedient", "stubborn"],
)
def test_timeout_stops_the_container(
    platform: Platform,
    worker: Process,
    docker_job: Make,
    engine: DockerEngine,
    script: str,
    grace: str,
    code: int,
) -> None:
    for seconds in growing_limits(3):
        job = docker_job(f"limit-{seconds}", script, job={**ONCE, "timeoutSec": seconds}, stopGrace=grace)
        run = platform.wait_for_end(platform.trigger(job))
        assert (run["status"], run["reason"]) == ("failed", "timeout")
        if run["output"] and "begun" in run["output"]["text"]:
            break
    assert f"timeout of {seconds} s" in run["error"]
    assert f"exit code {code}" in run["error"]
    platform.wait(lambda: not engine.containers(label="tocsin.run"))


@pytest.mark.slow
def test_cancel_stops_the_container(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    run_id = platform.trigger(docker_job("long", "sleep 600", stopGrace="1s"))
    platform.wait(lambda: engine.containers(label="tocsin.run", status="running"))
    platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
    assert platform.wait_for_end(run_id)["status"] == "cancelled"
    platform.wait(lambda: not engine.containers(label="tocsin.run"))


@pytest.mark.slow
def test_container_gets_its_configuration(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    run_id = platform.trigger(
        docker_job("long", "sleep 600", stopGrace="0s", memory="32Mi", cpus=0.5, pids=20)
    )
    (running_container,) = platform.wait(lambda: engine.containers(label="tocsin.run", status="running"))
    client = engine.client()
    seen = client.inspect_container(running_container["Id"])
    client.close()
    host = seen["HostConfig"]
    assert seen["Name"] == f"/tocsin-{run_id}"
    assert seen["Config"]["Labels"]["tocsin.run"] == run_id
    assert (host["Privileged"], host["CapDrop"], host["CapAdd"]) == (False, ["ALL"], None)
    assert "no-new-privileges" in host["SecurityOpt"]
    assert (host["ReadonlyRootfs"], host["NetworkMode"], host["PidsLimit"]) == (True, "none", 20)
    assert (host["Memory"], host["MemorySwap"], host["NanoCpus"]) == (32 << 20, 32 << 20, 500_000_000)
    assert (host["PidMode"], host["IpcMode"], host["Binds"], host["Devices"]) == ("", "private", None, None)
    assert seen["Config"]["User"] == "65534:65534"
    assert seen["Config"]["Image"].startswith("sha256:"), IMAGE
    platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
    platform.wait_for_end(run_id)


@pytest.mark.long
def test_long_output_has_its_beginning_an_unbroken_end_and_a_mark_between(
    platform: Platform, worker: Process, docker_job: Make, flood: Make
) -> None:
    """Of 400,000 lines the engine itself has rotated the first ones away."""
    runs = {count: flood(f"count-{count}", 1, f"seq 2 {count - 1}", count) for count in (150_000, 400_000)}
    for count, run_id in runs.items():
        output = platform.wait_for_end(run_id)["output"]
        head, mark, tail = re.split(r"\n(\[… .* left out …\])\n", output["text"])
        first, last = ([int(line) for line in part.split()] for part in (head, tail))
        assert first[:-1] == list(range(1, len(first))), (count, first[:3])
        assert last[1:] == list(range(count - len(last) + 2, count + 1)), (count, mark, last[:3])
        assert len(last) > 1000

    run_id = platform.trigger(docker_job("one-line", "seq 1 150000 | tr '\\n' ' '"))
    output = platform.wait_for_end(run_id)["output"]
    assert (output["size"], output["truncated"]) == (938_895, True)
