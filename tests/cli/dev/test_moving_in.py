"""The first runs of docs/start/moving-in.md are executed against real dev servers."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.cli.dev.dev_process import Dev
from tests.cli.dev.test_manual_examples import DOCS, execute
from tests.support.kubernetes import KubernetesCluster, poll
from tests.support.manual import blocks
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.tasks.kubernetes.team import template

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PAGE = DOCS / "start/moving-in.md"


def commands_under(heading: str) -> list[str]:
    section = PAGE.read_text().partition(f"### {heading}\n")[2].partition("\n##")[0]
    commands = re.findall(r"^\$ (.*)$", section, re.MULTILINE)
    assert 2 <= len(commands) <= 5
    return commands


def log_of(table: str, dev: Dev) -> str:
    run = re.search(r"^(run_\w+) +succeeded", table, re.MULTILINE)
    assert run, table
    return dev.cli("run", "logs", run[1]).out


@pytest.mark.gate
@pytest.mark.long
def test_crontab_reaches_a_successful_run(tmp_path: Path) -> None:
    server, import_command, apply_command, run_command = commands_under("From a crontab")
    (tmp_path / "backup.sh").write_text("echo backup written")
    crontab = f"crontab() {{ echo '0 4 * * * sh {tmp_path}/backup.sh'; }}\n"
    with Dev(tmp_path, tuple(shlex.split(server)[2:])) as dev:
        applied = execute(f"{crontab}{import_command}\n{apply_command}", dev, tmp_path)
        assert "warning" not in (applied.stdout + applied.stderr).lower()
        name = re.search(r"^imported +-:1 +(default\.backup-\w+)$", applied.stdout, re.MULTILINE)
        assert name
        result = execute(re.sub(r"default\.backup-\w+", name[1], run_command), dev, tmp_path)
        assert "backup written" in log_of(result.stdout, dev)


@pytest.mark.long
@pytest.mark.root
def test_cron_job_reaches_a_successful_run(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = str(reserve_port())
    proxy, server, *commands = (line.replace("8001", port) for line in commands_under("From a CronJob"))
    variable, _, _, *arguments = shlex.split(server)
    monkeypatch.setenv(*variable.split("="))
    job_template = {"spec": {"template": template("echo books closed", restartPolicy="OnFailure")}}
    spec = {"schedule": "0 2 29 2 *", "jobTemplate": job_template}
    with KubernetesCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.kubectl("create", "namespace", "billing")
        poll(lambda: cluster.items("billing", "serviceaccounts"))
        cron_job = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "close"}, "spec": spec}
        cluster.apply(cron_job, namespace="billing")
        kubectl = f'kubectl() {{ {shlex.join(cluster.command())} "$@"; }}'
        with (
            Process(cluster.command(*shlex.split(proxy.removesuffix(" &"))[1:])) as process,
            Dev(tmp_path, tuple(arguments)) as dev,
        ):
            process.wait_for_line("Starting to serve")
            result = execute("\n".join([kubectl, *commands]), dev, tmp_path)
            assert "books closed" in log_of(result.stdout, dev)


@pytest.mark.long
def test_function_reaches_a_successful_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server, run_command = commands_under("From a function")
    (tmp_path / "reports.py").write_text(blocks(PAGE, "python")[0])
    monkeypatch.setenv(*server.removesuffix(" tocsin dev").split("="))
    with Dev(tmp_path) as dev:
        result = execute(run_command, dev, tmp_path)
        assert "report sent" in log_of(result.stdout, dev)
