"""Commands as real processes of other users: their environment, their end, and the operator's policy."""

from __future__ import annotations

import os
import pwd
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.patience import eventually, growing_limits
from tests.support.platform import Platform
from tests.support.process_table import is_alive
from tests.support.processes import Process
from tests.tasks.processes.conftest import log_of, printed_pids, start

pytestmark = pytest.mark.root

POLICY = """
commands:
  teams:
    default:
      - {pool: db-1, users: [nobody, daemon, ghost, toor, root]}
      - {pool: own, users: [nobody, toor, daemon, bin]}
      - {pool: admin, users: [root], trusted: true}
    web:
      - {pool: web, users: [nobody]}
"""
# Processes that ignore SIGTERM: a shell, a child in the group of GNU `timeout`, and a grandchild in another session.
FAMILY = """trap "" TERM; echo $$; timeout 600 sh -c 'trap "" TERM; echo $$; setsid sleep 600 & echo $!; wait' &
wait"""


@pytest.fixture(scope="module")
def platform(databases, template_database, new_broker, tmp_path_factory) -> Iterator[Platform]:
    policy = tmp_path_factory.mktemp("commands") / "policy.yaml"
    policy.write_text(POLICY)
    name = databases.create(template=template_database)
    settings = {"TOCSIN_POLICY_FILE": str(policy), "TOCSIN_SECRET_KEY": "k" * 32}
    with new_broker() as broker, Platform(databases.server.url_of(name), broker, **settings) as running:
        running.node()
        worker_of(running, "db-1", TOCSIN_POOLS="db-1,admin")
        yield running
    databases.drop(name)


def worker_of(platform: Platform, pool: str, **env: str) -> Process:
    worker = platform.process("worker", "--commands", **{"TOCSIN_POOLS": pool, **env})
    worker.wait_for_line("worker_ready")
    return worker


def command(platform: Platform, fields: dict[str, Any], pool: str = "db-1", **document: Any) -> str:
    return start(platform, {"command": {"user": "nobody", **fields}}, pool=pool, **document)


def ended(platform: Platform, fields: dict[str, Any], **document: Any) -> dict[str, Any]:
    return platform.wait_for_end(command(platform, fields, **document))


def test_environment_has_nothing_of_the_worker(platform: Platform) -> None:
    run = ended(platform, {"run": ["env"], "env": {"REGION": "e u"}})
    variables = dict(line.split("=", 1) for line in run["output"]["text"].splitlines())
    assert variables == {
        "HOME": pwd.getpwnam("nobody").pw_dir, "LOGNAME": "nobody", "USER": "nobody", "SHELL": "/bin/sh",
        "PATH": "/usr/bin:/bin", "REGION": "e u", "TOCSIN_RUN_ID": run["runId"], "TOCSIN_JOB": run["jobName"],
        "TOCSIN_ATTEMPT": "1", "TOCSIN_NOMINAL_TIME": variables["TOCSIN_NOMINAL_TIME"],
        "TOCSIN_NOMINAL_DATE": run["nominalTime"][:10],
    }  # fmt: skip
    assert "Permission denied" in ended(platform, {"script": "cat /proc/$PPID/environ"})["error"]


def test_process_has_the_user_groups_and_home(platform: Platform) -> None:
    user = pwd.getpwnam("daemon")
    run = ended(platform, {"script": "id -u; id -G; umask; pwd; readlink /proc/$$/fd/0", "user": "daemon"})
    assert run["output"]["text"].split() == [
        str(user.pw_uid),
        str(user.pw_gid),
        "0022",
        user.pw_dir,
        "/dev/null",
    ]


def test_user_can_open_the_standard_streams_by_name(platform: Platform) -> None:
    script = "set -e; cat /dev/stdin >/dev/stdout; echo warning >/dev/stderr"
    run = ended(platform, {"script": script, "stdin": "select 1\n"})
    lines = {(line["stream"], line["text"]) for line in log_of(platform, run["runId"])}
    assert lines == {("stdout", "select 1"), ("stderr", "warning")}


def test_arguments_are_not_interpreted(platform: Platform) -> None:
    run = ended(platform, {"run": ["printf", "%s|", "$HOME; *", "", "$${secret:db}"]})
    assert run["output"]["text"] == "$HOME; *||${secret:db}|"


def test_secrets_reach_the_program_and_are_masked(platform: Platform) -> None:
    platform.client.put("/secrets/db", json={"value": "open-sesame"}).raise_for_status()
    script = 'read -r line; [ "$line" = "$PASSWORD" ] && echo ${#line}; echo "bad $PASSWORD" >&2; exit 3'
    run = ended(platform, {"script": script, "env": {"PASSWORD": "${secret:db}"}, "stdin": "${secret:db}\n"})
    lines = {line["stream"]: line["text"] for line in log_of(platform, run["runId"])}
    assert lines["stdout"] == "11"
    assert run["error"] == f"the command ended with exit code 3: {lines['stderr']}"
    assert "sesame" not in f"{run} {lines}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "reason", "error"),
    [
        ({"script": "kill -KILL $$"}, "signal", "exit code 137, SIGKILL"),
        ({"run": ["/no/such/program"]}, "exit_code", "exit code 127"),
        ({"script": "true", "user": "ghost"}, "bad_task", "the user ghost does not exist"),
        ({"script": "true", "workingDir": "/no/where"}, "bad_task", "/no/where does not exist"),
    ],
)
def test_failures_have_their_reasons(platform: Platform, fields, reason: str, error: str) -> None:
    run = ended(platform, fields)
    assert (run["status"], run["reason"]) == ("failed", reason)
    assert error in run["error"]


def test_directory_is_entered_with_the_rights_of_the_user(platform: Platform, tmp_path: Path) -> None:
    (tmp_path / "open").mkdir(mode=0o755)
    tmp_path.chmod(0o700)
    assert "exit code 126" in ended(platform, {"script": "ls", "workingDir": str(tmp_path / "open")})["error"]


@pytest.mark.slow
def test_timeout_leaves_no_process(platform: Platform) -> None:
    for seconds in growing_limits():
        run = ended(platform, {"script": FAMILY, "stopGrace": "0.2s"}, timeoutSec=seconds)
        assert run["reason"] == "timeout"
        if len(log_of(platform, run["runId"])) >= 3:
            break
    assert [is_alive(pid) for pid in printed_pids(platform, run["runId"], 3)] == [False] * 3


@pytest.mark.slow
def test_cancellation_leaves_no_process(platform: Platform) -> None:
    run = command(platform, {"script": FAMILY, "stopGrace": "0.2s"})
    pids = printed_pids(platform, run, 3)
    platform.client.post(f"/runs/{run}/cancel")
    assert platform.wait_for_end(run)["status"] == "cancelled"
    assert not any(map(is_alive, pids))


@pytest.mark.slow
def test_whole_group_receives_sigterm_and_the_run_waits_for_it(platform: Platform) -> None:
    child = "trap 'sleep 0.3; echo cleaned up; exit' TERM; echo $$; while :; do sleep 0.1; done"
    run = command(platform, {"script": 'sh -c "$CHILD" & wait', "env": {"CHILD": child}, "stopGrace": "1m"})
    (pid,) = printed_pids(platform, run, 1)
    platform.client.post(f"/runs/{run}/cancel")
    assert platform.wait_for_end(run)["status"] == "cancelled"
    assert not is_alive(pid)
    assert "cleaned up" in [line["text"] for line in log_of(platform, run)]


@pytest.mark.slow
def test_lost_lease_leaves_no_process(platform: Platform) -> None:
    run = command(platform, {"script": FAMILY, "stopGrace": "0.2s"})
    pids = printed_pids(platform, run, 3)
    name = platform.run(run)["jobName"]

    def is_reaped() -> bool:
        # Repeated, because the worker may renew the lease before the node sees it expired.
        platform.database.execute(
            "UPDATE runs SET lease_expires_at = now() - interval '1 hour' WHERE status = 'running'"
            " AND job_id = (SELECT job_id FROM jobs WHERE name = %s)",
            (name,),
        )
        return platform.run(run)["status"] == "failed"

    platform.wait(is_reaped)
    assert platform.run(run)["reason"] == "lease_expired"
    eventually(lambda: not any(map(is_alive, pids)))


@pytest.mark.slow
def test_killed_worker_leaves_no_process(platform: Platform) -> None:
    worker = worker_of(platform, "own")
    pids = printed_pids(platform, command(platform, {"script": FAMILY, "stopGrace": "0.2s"}, "own"), 3)
    worker.signal_group(signal.SIGKILL)
    eventually(lambda: not any(map(is_alive, pids)))


@pytest.mark.slow
def test_stopped_worker_costs_the_attempt(platform: Platform) -> None:
    worker = worker_of(platform, "own", TOCSIN_DRAIN_TIMEOUT="0.1")
    run = command(platform, {"script": "echo $$; sleep 600"}, "own")
    (pid,) = printed_pids(platform, run, 1)
    worker.terminate()
    result = platform.wait_for_end(run)
    assert (result["reason"], result["attempt"], is_alive(pid)) == ("lease_expired", 1, False)
    assert result["status"] == "failed"


@pytest.mark.slow
def test_background_process_outlives_the_run_and_can_write(platform: Platform) -> None:
    run = ended(
        platform, {"script": "(trap 'echo late; exec sleep 601' USR1; while :; do sleep 0.1; done) & echo $!"}
    )
    (pid,) = printed_pids(platform, run["runId"], 1)
    try:
        assert run["status"] == "succeeded"
        os.kill(pid, signal.SIGUSR1)
        eventually(lambda: b"601" in Path(f"/proc/{pid}/cmdline").read_bytes())
    finally:
        os.kill(pid, signal.SIGKILL)
    assert len(log_of(platform, run["runId"])) == 1


@pytest.mark.slow
def test_daemon_outlives_a_cancellation(platform: Platform) -> None:
    script = "echo $(setsid -f sh -c 'echo $$; exec sleep 600 >/dev/null 2>&1'); sleep 600"
    (pid,) = printed_pids(platform, run := command(platform, {"script": script}), 1)
    platform.client.post(f"/runs/{run}/cancel")
    assert (platform.wait_for_end(run)["status"], is_alive(pid)) == ("cancelled", True)
    os.kill(pid, signal.SIGKILL)


@pytest.mark.slow
def test_flood_keeps_beginning_and_end(platform: Platform) -> None:
    run = ended(platform, {"script": r"seq 3000000; printf 'a\0b\377'"})
    lines = log_of(platform, run["runId"])
    assert [line["text"] for line in (*lines[:2], *lines[-2:])] == ["1", "2", "3000000", "a\ufffdb\ufffd"]
    assert all(line["text"] == str(line["line"]) for line in lines[:-1])
    assert len(lines) < 20_000
    assert run["output"]["truncated"]


@pytest.mark.parametrize(
    ("pool", "user"),
    [("web", "nobody"), ("db-2", "nobody"), ("db-1", "www-data"), ("db-1", "root")],
    ids=["other-team", "other-pool", "other-user", "untrusted-root"],
)
def test_api_refuses_what_the_policy_does_not_allow(platform: Platform, pool: str, user: str) -> None:
    document = {"name": "refused", "pool": pool, "task": {"command": {"script": "id", "user": user}}}
    (error,) = platform.client.post("/jobs", json=document).json()["errors"]
    assert error["code"] == "command_policy"
    assert f"{{pool: {pool}, users: [{user}]" in error["fix"]


def test_trusted_team_runs_as_root_but_a_retry_cannot_become_root(platform: Platform) -> None:
    assert ended(platform, {"script": "id -u", "user": "root"}, pool="admin")["output"]["text"] == "0\n"
    run = ended(platform, {"script": "true"})["runId"]
    response = platform.client.post(f"/runs/{run}/retry", json={"task": {"command": {"user": "root"}}})
    assert response.json()["errors"][0]["code"] == "command_policy"


@pytest.mark.slow
def test_worker_applies_its_own_policy(platform: Platform, tmp_path: Path) -> None:
    passwd, policy = tmp_path / "passwd", tmp_path / "policy.yaml"
    passwd.write_text(Path("/etc/passwd").read_text() + "toor:x:0:0::/root:/bin/sh\n")
    policy.write_text(
        "commands: {teams: {default: [{pool: own, users: [toor]}, {pool: db-1, users: [daemon]}],"
        " web: [{pool: own, users: [nobody]}]}}"
    )
    users = ("toor", "nobody", "daemon", "bin")  # alias of root, other team, other pool, no grant
    script = f"mount --bind {passwd} /etc/passwd && exec {sys.executable} -m tocsin_cli worker --commands --pool own"
    with platform.start(
        ["unshare", "--mount", "sh", "-c", script], name="worker", TOCSIN_POLICY_FILE=str(policy)
    ):
        runs = [ended(platform, {"script": "id", "user": user}, pool="own") for user in users]
    assert [(run["reason"], run["output"]) for run in runs] == [("refused", None)] * 4
    assert "can read the data of all teams" in runs[0]["error"]


def test_worker_for_commands_takes_no_other_tasks(platform: Platform) -> None:
    run = start(platform, {"http": {"url": "http://127.0.0.1:1/"}}, pool="db-1")
    platform.wait(lambda: platform.run(run)["status"] == "queued")
    assert "no_worker" in [
        cause["code"] for cause in platform.client.get(f"/runs/{run}/why").json()["causes"]
    ]
