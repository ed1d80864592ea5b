"""Programs and commands of earlier releases, with their own client code, against today's server."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.platform import Platform
from tests.support.previous import RELEASES, unpack
from tests.support.receiver import Receiver

pytestmark = [pytest.mark.slow, pytest.mark.gate]


# Each command with its exit code; the last lines of its output are compared below.
COMMANDS = """
import contextlib, io, json, sys
from tocsin_cli.main import run

results = {}
for name, *arguments in json.load(sys.stdin):
    out = io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(out):
        code = run(arguments)
    results[name] = [code, out.getvalue()]
print(json.dumps(results))
"""
JOB = """
apiVersion: tocsin/v1
kind: Job
name: nightly
schedule: {cron: "30 2 * * *", timeZone: Europe/Berlin}
task: {http: {url: "%s/ok"}}
"""
# Taken from the Python client's documentation in release 4ec3814.
PROGRAM = """
import asyncio, json, sys
from tocsin import AsyncClient, Client
from tocsin.client import RefusedError, declared

url = sys.argv[1]
client = Client()
job = client.create_job({"name": "close", "schedule": "0 3 * * *", "task": {"http": {"url": url + "/ok"}}})
run = client.start_run("close").wait(timeout=60)
runs = [each.run_id for each in client.runs("close", status=["succeeded"], limit=10)]
version = client.update_job("close", {"timeout": "20m"}, version=job.version).version
paused = client.change_jobs("pause", ["close"], reason="holidays").done
resumed = client.resume_job("close").paused
applied = client.apply([{"name": "open", "task": {"http": {"url": url + "/ok"}}}]).created
try:
    client.create_job({"name": "close", "task": {"http": {"url": url}}})
except RefusedError as error:
    refused = error.code

async def again():
    async with AsyncClient() as client:
        return (await (await client.start_run("open")).wait()).status

print(json.dumps([run.status, run.output.text, runs == [run.run_id], version, paused, resumed, applied, refused,
                  asyncio.run(again()), sorted(job.name for job in client.jobs())]))
"""


class OldRelease:
    """Programs that run with the code of an earlier release."""

    def __init__(self, platform: Platform, directory: Path, release: str) -> None:
        self._platform = platform
        self._env = {
            **unpack(release),
            "TOCSIN_API_URL": str(platform.client.base_url),
            "XDG_CONFIG_HOME": str(directory),
        }

    def run(self, program: str, *arguments: str, stdin: str = "") -> Any:
        """Return what the program prints, as JSON."""
        file = Path(self._env["XDG_CONFIG_HOME"]) / "stdin.json"
        file.write_text(stdin)
        code = f"import sys; sys.stdin = open({str(file)!r})\n{program}"
        with self._platform.start(
            [sys.executable, "-c", code, *arguments], name="old program", **self._env
        ) as process:
            assert process.wait() == 0, process.text()
            return json.loads(process.text("stdout"))


@pytest.fixture
def served(platform: Platform) -> Platform:
    platform.node()
    platform.worker()
    return platform


@pytest.mark.ci_cases(RELEASES[-1])
@pytest.mark.parametrize("release", RELEASES)
def test_commands(served: Platform, receiver: Receiver, tmp_path: Path, release: str) -> None:
    old = OldRelease(served, tmp_path, release)
    (tmp_path / "jobs.yaml").write_text(JOB % receiver.url)
    commands = [
        ["apply", "apply", "-f", str(tmp_path / "jobs.yaml"), "--yes"],
        ["run", "job", "run", "nightly", "--wait", "-o", "json"],
        ["runs", "run", "list", "nightly", "-o", "json"],
        ["pause", "job", "pause", "nightly", "--reason", "holidays"],
        ["list", "job", "list", "-o", "name"],
        ["explain", "schedule", "explain", "0 3 * * *", "--next", "2", "-o", "json"],
        ["missing", "job", "get", "nothing"],
        ["delete", "job", "delete", "nightly", "--yes"],
    ]
    if release != "a8a4806":  # that release's `job edit` rejects a job with unknown fields: CHANGELOG.md
        commands.insert(3, ["edit", "job", "edit", "nightly", "--every", "2h", "-o", "json"])
    results = old.run(COMMANDS, stdin=json.dumps(commands))
    assert {name: code for name, (code, _) in results.items()} == dict.fromkeys(results, 0) | {"missing": 3}
    assert [run["status"] for run in json.loads(results["runs"][1])] == ["succeeded"]
    assert "edit" not in results or '"everySec": 7200' in results["edit"][1]
    assert results["list"][1] == "nightly\n"
    assert "T03:00:00" in results["explain"][1]


@pytest.mark.ci_cases(RELEASES[-1])
@pytest.mark.parametrize("release", RELEASES[1:])  # the first release has no client
def test_python_client(served: Platform, receiver: Receiver, tmp_path: Path, release: str) -> None:
    assert OldRelease(served, tmp_path, release).run(PROGRAM, receiver.url) == [
        "succeeded", "ok", True, 2, 1, False, 1, "name_taken", "succeeded", ["close", "open"],
    ]  # fmt: skip
