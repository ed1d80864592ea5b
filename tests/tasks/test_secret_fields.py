"""Each field of a task that may refer to a secret receives its value.

Real servers test the other fields: `tls` in `http/test_credentials.py`, `secretFiles` in
`containers/test_secret_files.py`, and the channels of notifications in `notices/test_runner.py`.
"""

from __future__ import annotations

import asyncio
import json
import os
import pwd
from base64 import b64encode
from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import structs

from tests.support.attempt import attempt, begun
from tocsin.config.settings import Settings
from tocsin.model.problems import parse_job
from tocsin.model.secret_reference import secret_names
from tocsin.model.tasks.image import parse_image
from tocsin.store.secrets.reading import NO_SECRETS
from tocsin_tasks.containers.images import _login
from tocsin_tasks.containers.spec import environment_of
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.http.request import Requests
from tocsin_tasks.http.target import target_of
from tocsin_tasks.processes.commands import _program
from tocsin_tasks.processes.functions import FunctionRunner

A, B = "${secret:a}", "${secret:b}"
VALUES = {"a": "apple", "b": "berry"}
URL = "https://example.com/"
REQUIRED_FIELDS = {
    "http": {"url": URL},
    "docker": {"image": "app"},
    "command": {"script": "cat", "user": "app"},
    "function": {"name": "shop.report"},
}
OAUTH = {"tokenUrl": URL, "clientId": A, "clientSecret": B}
BASIC = f"Basic {b64encode(b'apple:berry').decode()}"


def _http(task: Any, run: Attempt) -> object:
    """Return the task's request, the poll that follows it, and the request for an access token."""
    options = {"keys": (), "callback": {}, "secrets": run.secrets.values}
    call = Requests(task, run.claimed, **options)
    poll = Requests(task, structs.replace(run.claimed, poll_url=call.poll_url), **options)
    messages = [requests.request(requests.first, target_of(requests.first.url)) for requests in (call, poll)]
    return messages, call.grant and call.grant.request()


def _docker(task: Any, run: Attempt) -> object:
    secrets = run.secrets.values
    return environment_of(run.claimed, task, secrets), _login(task, parse_image(task.image), secrets)


def _command(task: Any, run: Attempt) -> object:
    return _program(task, pwd.getpwuid(os.getuid()), [], run.secrets.values)


def _function(task: Any, run: Attempt) -> object:
    """Return the arguments for the function's process, without starting it."""
    with (
        patch("tocsin.client.declare.functions", return_value=[task.name]),
        patch.object(FunctionRunner, "execute", side_effect=OSError) as execute,
    ):
        asyncio.run(FunctionRunner(Settings(database_url="postgresql://127.0.0.1:1/unused")).run(run))
    return json.loads(execute.call_args.args[1].stdin)["arguments"]


BUILDERS: dict[str, Callable[[Any, Attempt], object]] = {
    "http": _http,
    "docker": _docker,
    "command": _command,
    "function": _function,
}


@pytest.mark.parametrize(
    ("kind", "fields", "expected"),
    [
        ("http", {"url": f"{URL}hook/{A}?key={B}"}, " /hook/apple?key=berry "),
        ("http", {"headers": {"X-Key": f"Key {A}"}}, "X-Key: Key apple"),
        ("http", {"body": f"key={A}"}, "key=apple"),
        ("http", {"json": {"k": [A]}}, '{"k":["apple"]}'),
        ("http", {"auth": {"bearer": A}}, "Authorization: Bearer apple"),
        ("http", {"auth": {"basic": {"username": A, "password": B}}}, f"Authorization: {BASIC}"),
        ("http", {"auth": {"oauth2": OAUTH}}, f"'Authorization': '{BASIC}'"),
        ("http", {"completion": "poll", "poll": {"url": f"{URL}state?key={A}"}}, "GET /state?key=apple "),
        ("docker", {"env": {"KEY": A}}, "'KEY': 'apple'"),
        ("docker", {"registryAuth": {"username": A, "password": B}}, "'apple', 'password': 'berry'"),
        ("command", {"env": {"KEY": A}}, "'KEY': 'apple'"),
        ("command", {"stdin": A}, "stdin=b'apple'"),
        ("function", {"args": [A], "kwargs": {"k": [B]}}, "[['apple'], {'k': ['berry']}]"),
    ],
)
def test_secrets_are_resolved_in_allowed_fields(kind: str, fields: dict[str, Any], expected: str) -> None:
    task = {kind: REQUIRED_FIELDS[kind] | fields}
    job = parse_job({"name": "x", "pool": "host", "task": task})
    run = begun(attempt(task))
    run.secrets = replace(NO_SECRETS, values={name: VALUES[name] for name in secret_names(task)})
    assert expected in repr(BUILDERS[kind](getattr(job.task, kind), run))
