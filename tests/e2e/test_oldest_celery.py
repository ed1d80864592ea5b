"""tocsin on the oldest Celery that it supports. All other tests run on the newest one.

`pip install --target` puts that Celery and `tocsin-track` into a folder, which comes first on PYTHONPATH.
"""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.tools import install_packages

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.gate]

# Earlier versions do not work with this Python.
OLDEST_CELERY = ("celery==5.3.6", "kombu==5.3.4", "amqp==5.1.1")
_APP = """
    import os
    import tocsin_track
    from celery import Celery

    app = tocsin_track.track(Celery("team", broker=os.environ["TEAM_BROKER"]))
    tocsin_track.delay(app, after=0)
    app.conf.beat_schedule = {"each second": {"task": "team.note", "schedule": 1.0}}

    @app.task(name="team.note")
    def note():
        print("noted", flush=True)

    @app.task(name="team.fail", bind=True)
    def fail(self):
        if not self.request.retries:
            raise self.retry(countdown=0.1)
        raise LookupError("no such account")
"""


@pytest.fixture(scope="module")
def oldest(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The folder with the oldest Celery and tocsin-track."""
    folder = tmp_path_factory.mktemp("oldest")
    install_packages(folder, "--refresh-package=tocsin-track", ROOT / "track", *OLDEST_CELERY)
    return str(folder)


def _before(folder: str) -> str:
    """PYTHONPATH with the folder first."""
    return os.pathsep.join([folder, *filter(None, [os.environ.get("PYTHONPATH")])])


@pytest.mark.parametrize("is_oldest_python", [False, pytest.param(True, marks=pytest.mark.long)])
def test_replacement_of_celery_beat_and_a_tracked_app(
    request: pytest.FixtureRequest,
    oldest: str,
    database_url: str,
    rabbitmq_vhost: str,
    tmp_path: Path,
    is_oldest_python: bool,
) -> None:
    # -S: without the environment's packages, so the worker has Celery and tocsin-track only.
    python = [request.getfixturevalue("oldest_python")] if is_oldest_python else [sys.executable, "-S"]
    (tmp_path / "team.py").write_text(textwrap.dedent(_APP))
    env = {"TEAM_BROKER": rabbitmq_vhost, "PYTHONUNBUFFERED": "1"}
    celery = ["-m", "celery", "-A", "team"]
    with Platform(database_url, rabbitmq_vhost, PYTHONPATH=_before(oldest)) as platform:
        beat = platform.start(
            [sys.executable, *celery, "beat", "-S", "beatshard.Scheduler", "-l", "INFO"],
            name="beat",
            cwd=tmp_path,
            TOCSIN_API_PUBLIC_URL=str(platform.client.base_url),
            **env,
        )
        worker = Process(
            [*python, *celery, "worker", "-c", "1", "-l", "INFO"],
            env={**env, "PYTHONPATH": "" if is_oldest_python else oldest},
            cwd=tmp_path,
            name="worker",
        )
        with beat, worker:
            worker.wait_for_line("noted", skip=1)
            ended = []
            for task in ("note", "fail"):
                platform.create(
                    task,
                    "http://unused.example/",
                    task={"celery": {"name": f"team.{task}", "completion": "callback"}},
                    retryPolicy={"maxAttempts": 1},
                )
                run = platform.wait_for_end(platform.trigger(f"name:{task}"))
                ended.append((run["status"], run["error"]))
        delayed_tasks = platform.database.execute("SELECT task, retries FROM delayed_tasks").fetchall()
    assert ended == [("succeeded", None), ("failed", "LookupError: no such account")], worker.text()
    assert delayed_tasks == [("team.fail", 1)], worker.text()


@pytest.mark.long
def test_messages_are_those_of_celery_beat(oldest: str) -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    tests = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-Wdefault",  # this Celery uses functions that Python has deprecated
        "-p",
        "no:cacheprovider",
        "tests/beatshard/celery_beat/test_sent_messages.py",
    ]
    done = subprocess.run(
        tests,
        cwd=ROOT,
        env={**env, "PYTHONPATH": _before(oldest)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
