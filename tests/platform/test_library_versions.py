"""With another version of a library, only the feature that needs the library is refused."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.ops.installation.tools import python_packages
from tests.support.platform import Platform

pytestmark = pytest.mark.integration
WORKFLOWS = """
import anyio
from tocsin import activity, workflow

@activity
def fetch() -> int:
    return 7

@workflow
async def plain() -> int:
    return await fetch()

@workflow
async def grouped() -> str:
    try:
        async with anyio.create_task_group() as group:
            group.start_soon(fetch)
    except Exception:
        return "caught"
    return "fetched"
"""


def path_with(*requirements: str) -> str:
    return os.pathsep.join(str(python_packages(requirement)) for requirement in requirements)


def last_error(code: str, **env: str) -> str:
    command = [sys.executable, "-c", code]
    result = subprocess.run(command, env=os.environ | env, capture_output=True, text=True, check=False)
    return result.stderr.splitlines()[-1]


@pytest.mark.gate
@pytest.mark.long
def test_workflow_waits_for_a_worker_whose_anyio_it_can_use(platform: Platform, tmp_path) -> None:
    (tmp_path / "flows.py").write_text(WORKFLOWS)
    old = path_with("anyio==4.10.0")
    platform.client = platform.api_with(PYTHONPATH=old)
    platform.node()
    platform.worker(TOCSIN_WORKFLOWS="flows", PYTHONPATH=f"{tmp_path}{os.pathsep}{old}")
    plain, grouped = (
        platform.client.post("/workflows", json={"workflow": f"flows.{name}"}).json()["runId"]
        for name in ("plain", "grouped")
    )
    assert platform.wait_for_end(plain)["status"] == "succeeded"
    error = platform.wait(lambda: platform.run(grouped)["error"])
    assert "anyio in a workflow does not work with anyio 4.10.0; run pip install 'anyio>=4.14," in error

    platform.worker(TOCSIN_WORKFLOWS="flows", PYTHONPATH=str(tmp_path))
    platform.wait_for_end(grouped)
    assert platform.client.get(f"/runs/{grouped}").json()["output"]["text"] == '"fetched"'


@pytest.mark.slow
def test_anyio_without_the_private_names_is_refused(tmp_path) -> None:
    (tmp_path / "flows.py").write_text(WORKFLOWS)
    code = """
from anyio._backends._asyncio import CancelScope
del CancelScope._deliver_cancellation
import flows, tocsin.workflows.testing as testing
assert testing.run(flows.plain).result == 7
testing.run(flows.grouped)
"""
    assert "OutsideError: anyio in a workflow does not work with anyio" in last_error(
        code, PYTHONPATH=str(tmp_path)
    )


@pytest.mark.slow
def test_old_holidays_refuses_only_schedules_with_a_calendar() -> None:
    code = """
from tocsin import schedules
schedules.parse({"cron": "0 9 * * *", "except": {"dates": ["2027-12-24"]}})
schedules.parse({"cron": "0 9 * * *", "except": {"holidays": "SE"}})
"""
    error = last_error(code, PYTHONPATH=path_with("holidays==0.82"))
    assert "a holiday calendar does not work with holidays 0.82; run pip install 'holidays>=0.107'" in error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "pin", "variable", "value", "requirement"),
    [
        ("beat", "kazoo==2.10.0", "TOCSIN_COORDINATOR", "zookeeper://127.0.0.1:1", "kazoo>=2.11,<2.12"),
        ("worker", "docker==6.1.3", "TOCSIN_DOCKER_URL", "unix:///nonexistent", "docker>=7.1"),
    ],
)
def test_process_names_the_library_that_its_setting_needs(
    platform: Platform, role: str, pin: str, variable: str, value: str, requirement: str
) -> None:
    process = platform.process(role, **{variable: value, "PYTHONPATH": path_with(pin)})
    assert process.wait() > 0, process.text()
    assert variable in process.text()
    assert f"run pip install '{requirement}'" in process.text()
    assert "Traceback" not in process.text()
