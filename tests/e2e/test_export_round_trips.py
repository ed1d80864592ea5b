"""Printing a job in any form and applying the result changes nothing, for every kind of task."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.platform import Platform
from tocsin.client import Client
from tocsin.model.problems import parse_job
from tocsin.model.tasks.task import Task
from tocsin_api.console import job_documents
from tocsin_cli import main

FLOW = {"workflow": {"name": "shop.pay", "args": ["${env:HOME}"]}}
HTTP = {"http": {"url": "https://shop.example/", "json": {"b": 1.0, "a": None, "c": "${env:HOME}"}}}
NOTICE = {"notice": {"webhook": "https://chat.example/hook"}}
POD = {
    "metadata": {"creationTimestamp": None, "annotations": {"timeoutSec": "0440", "debug": "on"}},
    "spec": {"containers": [{"name": "main", "image": "busybox", "args": ["${env:HOME}", "$${secret:x}"]}]},
}
JOBS: dict[str, dict[str, Any]] = {
    "http": {"task": HTTP, "schedule": {"cron": "30 2 * * *", "timeZone": "Europe/Berlin"}, "paused": True},
    "rated": {"task": HTTP, "concurrency": {"key": "shop", "perMinute": 9, "max": 5, "overlap": "allow"}},
    "celery": {"task": {"celery": {"name": "shop.pay", "args": ["yes"]}}, "schedule": {"every": "90m"}},
    "docker": {"task": {"docker": {"image": "busybox", "command": ["true"]}}, "timeout": "1h"},
    "command": {"task": {"command": {"script": "echo $${secret:x} ${env:HOME}", "user": "nobody"}}},
    "function": {"task": {"function": {"name": "shop.report", "kwargs": {"b": 1.0, "a": None}}}},
    "kubernetes": {"task": {"kubernetes": {"namespace": "shop", "template": POD, "startTimeout": "90s"}}},
    "kubernetes-linked": {"task": {"kubernetes": {"namespace": "shop", "cronJob": "close"}}},
    "notice": {"task": NOTICE},
    "notice-three-attempts": {"task": NOTICE, "retryPolicy": {"maxAttempts": 3}},
    "workflow": {"task": FLOW},
    "workflow-paused": {"task": FLOW, "paused": True},
    "workflow-timeout": {"task": FLOW, "timeout": "2h"},
    "workflow-attempts": {"task": FLOW, "retryPolicy": {"maxAttempts": 3}},
    "workflow-default-values": {"task": FLOW, "timeout": "5m", "retryPolicy": {"maxAttempts": 3}},
    # Stored before workflows had limits.
    "workflow-unused-values": parse_job({"name": "x", "task": FLOW}).document()
    | {"timeoutSec": 7200, "retryPolicy": {"maxAttempts": 5}},
}
# `tocsin job get -o yaml` of 4ec3814 and 24274eb.
EARLIER_FILE = """\
apiVersion: tocsin/v1
kind: Job
name: order
owner: default
description: ""
labels: {}
schedule: null
task: {workflow: {name: shop.pay, args: [], kwargs: {}}}
timeout: 5m
retryPolicy: {maxAttempts: 3, initial: 10s, factor: 2.0, max: 10m, jitter: full, retryOn: [], noRetryOn: []}
concurrency: {overlap: allow, max: 1, queueLimit: 100}
catchUp: {mode: latest, window: 10m}
tier: default
pool: default
"""
SHORT_FILE = "name: order\ntask: {workflow: {name: shop.pay}}\n"


@dataclass
class Server:
    """API with the command line and the client."""

    platform: Platform
    client: Client
    file: Path
    capsys: pytest.CaptureFixture[str]

    def cli(self, *arguments: str) -> str:
        self.capsys.readouterr()
        code = main.run([*arguments, "--server", self.client.server])
        output = self.capsys.readouterr()
        assert code == 0, output.err
        return output.out

    def write(self, text: str) -> str:
        self.file.write_text(text)
        return str(self.file)

    def apply(self, text: str) -> None:
        self.cli("apply", self.write(text), "--yes")

    def get(self, name: str) -> dict[str, Any]:
        return dict(self.platform.client.get(f"/jobs/name:{name}").json())

    def patch(self, name: str, changes: dict[str, Any]) -> None:
        self.platform.client.patch(f"/jobs/name:{name}", json=changes).raise_for_status()

    def limits(self) -> list[str]:
        return list(self.get("order")["task"]["workflow"].get("limits", []))


@pytest.fixture
def server(database_url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Server]:
    policy = tmp_path / "policy.yaml"
    policy.write_text(
        "docker: {default: {images: [docker.io/library/*]}}\n"
        "commands: {teams: {default: [{pool: default, users: [nobody]}]}}\n"
        "kubernetes: {teams: {default: [{namespace: shop}]}}\n"
    )
    with (
        Platform(database_url, "amqp://127.0.0.1:1", TOCSIN_POLICY_FILE=str(policy)) as platform,
        Client(str(platform.client.base_url)) as client,
    ):
        yield Server(platform, client, tmp_path / "jobs.tocsin.yaml", capsys)


def _console(server: Server, name: str) -> None:
    job = server.get(name)
    server.patch(name, job_documents.changes_in(job_documents.brief(job), job_documents.as_yaml(job)))


FORMS: dict[str, Callable[[Server, str], object]] = {
    "yaml": lambda server, name: server.apply(server.cli("job", "get", name, "-o", "yaml")),
    "json": lambda server, name: server.apply(server.cli("job", "get", name, "-o", "json")),
    "export": lambda server, name: server.apply(server.cli("export", "--name", name)),
    "edit": lambda server, name: server.cli(
        "job", "edit", name, "-f", server.write(server.cli("job", "get", name, "-o", "yaml"))
    ),
    "api": lambda server, name: server.client.apply([server.get(name)]),
    "client": lambda server, name: server.client.apply([server.client.job(name).model_dump(mode="json")]),
    "console": _console,
}


def test_every_kind_of_task_has_a_job() -> None:
    assert {kind for job in JOBS.values() for kind in job["task"]} == Task.model_fields.keys()


@pytest.mark.ci_cases("yaml")
@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_printed_job_applies_without_a_change(server: Server, form: str) -> None:
    server.client.apply([job | {"name": name} for name, job in JOBS.items()])
    for name in JOBS:
        FORMS[form](server, name)
    assert [name for name in JOBS if server.get(name)["version"] != 1] == []


@pytest.mark.slow
@pytest.mark.parametrize("command", [("job", "list", "-o", "yaml"), ("export",)], ids=["yaml", "export"])
def test_printed_jobs_create_equal_jobs(server: Server, command: tuple[str, ...]) -> None:
    server.client.apply([job | {"name": name} for name, job in JOBS.items()])
    before, text = [job_documents.document(server.get(name)) for name in JOBS], server.cli(*command)
    server.client.apply([], remove=list(JOBS))
    server.apply(text)
    assert [job_documents.document(server.get(name)) for name in JOBS] == before


@pytest.mark.slow
def test_response_as_a_patch_changes_no_workflow(server: Server) -> None:
    for name in (name for name in JOBS if name.startswith("workflow")):
        server.client.create_job(JOBS[name] | {"name": name})
        server.patch(name, server.get(name))
        assert server.get(name)["version"] == 1, name


@pytest.mark.slow
def test_files_of_earlier_releases_add_no_limits(server: Server) -> None:
    server.apply(EARLIER_FILE)
    assert server.limits() == []
    server.client.apply([job_documents.document(server.get("order")) | {"timeoutSec": 7200}])
    for text in (EARLIER_FILE.replace("5m", "2h"), SHORT_FILE + "timeout: 2h"):
        server.apply(text)
        server.cli("job", "edit", "order", "-f", server.write(text))
        server.client.apply([yaml.safe_load(text)])
        assert server.limits() == []
    server.cli("job", "edit", "order", "--timeout", "2h")
    assert server.limits() == ["timeout"]


@pytest.mark.slow
def test_value_changed_in_a_printed_file_is_a_limit(server: Server) -> None:
    server.apply(EARLIER_FILE.replace("5m", "2h"))
    assert server.limits() == ["timeout"]
    printed = server.cli("job", "get", "order", "-o", "yaml")
    server.apply(
        printed.replace("timeout: 2h\n", "").replace("retryPolicy:", "retryPolicy:\n  maxAttempts: 3")
    )
    assert server.limits() == ["maxAttempts"]


@pytest.mark.slow
def test_defaults_of_a_file_are_no_limits(server: Server) -> None:
    for timeout, attempts in (("5s", 3), ("9s", 4)):
        defaults = f"defaults: {{timeout: {timeout}, retryPolicy: {{maxAttempts: {attempts}}}}}\n---\n"
        server.apply(defaults + SHORT_FILE)
        assert server.limits() == []
    server.apply(defaults + SHORT_FILE + "timeout: 1h")
    assert server.limits() == ["timeout"]
    server.apply(defaults + SHORT_FILE)
    assert server.limits() == []
