"""Every kind of task as a way to execute a shell script, so that one test can drive them all."""

from __future__ import annotations

import os
import secrets
import signal
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import psutil

from tests.support.docker import IMAGE
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.process_table import command_of
from tests.tasks.kubernetes.team import container, template

HTTP_COMPLETIONS = {"http": "answer", "callback": "callback", "poll": "poll"}
KINDS = (*HTTP_COMPLETIONS, "celery", "function", "workflow", "command", "docker", "kubernetes")


@dataclass
class Kind:
    """Kind of task on a platform that executes it."""

    name: str
    platform: Platform
    target_url: str
    poll_interval: str = "1s"

    def task(self, script: str, text: str = "") -> dict[str, Any]:
        """Return a task that executes the script, with the text in its variable INPUT."""
        args, env = [script, text], {"INPUT": text}
        if completion := HTTP_COMPLETIONS.get(self.name):
            poll = {"poll": {"interval": self.poll_interval}} if completion == "poll" else {}
            return {
                "http": {
                    "url": f"{self.target_url}/{completion}",
                    "json": args,
                    "completion": completion,
                    **poll,
                }
            }
        pod = template(
            container(script, env=[{"name": "INPUT", "value": text}]), terminationGracePeriodSeconds=1
        )
        fields = {
            "celery": {"name": "script", "args": args, "queue": "scripts", "completion": "callback"},
            "function": {"name": "script_tasks.function", "args": args},
            "workflow": {"name": "script", "args": args},
            "command": {"script": script, "env": env, "user": "nobody"},
            "docker": {"image": IMAGE, "command": ["sh", "-c", script], "env": env, "stopGrace": "1s"},
            "kubernetes": {"namespace": "billing", "template": pod},
        }
        return {self.name: fields[self.name]}

    def create(self, script: str, text: str = "", **fields: Any) -> str:
        """Create a job with one attempt, and return its ID."""
        defaults = {"task": self.task(script, text), "timeout": "10m", "retryPolicy": {"maxAttempts": 1}}
        return self.platform.create(uuid4().hex, "", **defaults | fields)

    def start(self, script: str, text: str = "", **fields: Any) -> str:
        """Create and run a job, and return the run's ID."""
        return self.platform.trigger(self.create(script, text, **fields))


class Work:
    """Script that waits until the test ends it. Its process has a unique argument, also visible in a container."""

    def __init__(self) -> None:
        self._command = f"/bin/sleep {10**8 + secrets.randbelow(10**9)}"
        self.script = f"{self._command}; test $? = {128 + signal.SIGTERM}"

    def pids(self) -> list[int]:
        """Return the processes of the executions in progress."""
        return [pid for pid in psutil.pids() if command_of(pid) == self._command]

    def end(self, *, succeeds: bool) -> None:
        """Wait for an execution, which must be the only one, and end it."""
        (pid,) = eventually(self.pids)
        os.kill(pid, signal.SIGTERM if succeeds else signal.SIGKILL)
        eventually(lambda: pid not in self.pids())

    def close(self) -> None:
        """End the remaining executions."""
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
