"""Options that allow a container escape are rejected at job creation, with the reason and the field."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

from tests.support.docker import IMAGE
from tocsin.config.settings import Settings
from tocsin.store.shards import engine_for
from tocsin_api.app import create_app

TASK = {"image": IMAGE}
SOCKET = "/var/run/docker.sock"
ESCAPES: list[tuple[dict[str, Any], str]] = [
    ({"privileged": True}, "privileged"),
    ({"allowPrivilegeEscalation": True}, "allowPrivilegeEscalation"),
    ({"securityContext": {"privileged": True}}, "securityContext"),
    ({"capAdd": ["SYS_ADMIN"]}, "capAdd"),
    ({"cap_add": ["ALL"]}, "cap_add"),
    ({"devices": ["/dev/sda"]}, "devices"),
    ({"gpus": "all"}, "gpus"),
    ({"network": "host"}, "network"),
    ({"network": "bridge"}, "network"),
    ({"network": "container:other"}, "network"),
    ({"network": "internal"}, "network"),
    ({"networkMode": "host"}, "networkMode"),
    ({"hostNetwork": True}, "hostNetwork"),
    ({"pid": "host"}, "pid"),
    ({"ipc": "host"}, "ipc"),
    ({"uts": "host"}, "uts"),
    ({"userns": "host"}, "userns"),
    ({"cgroupParent": "/"}, "cgroupParent"),
    ({"binds": [f"{SOCKET}:{SOCKET}"]}, "binds"),
    ({"mounts": [{"type": "bind", "source": "/", "target": "/host"}]}, "mounts"),
    ({"hostPath": "/"}, "hostPath"),
    ({"volumes": [f"{SOCKET}:{SOCKET}"]}, "volumes/0"),
    ({"volumes": [{"name": SOCKET, "path": "/x"}]}, "volumes/0/name"),
    ({"volumes": [{"name": "../../etc", "path": "/x"}]}, "volumes/0/name"),
    ({"volumes": [{"name": "others", "path": "/x"}]}, "volumes/0"),
    ({"volumesFrom": ["other"]}, "volumesFrom"),
    ({"tmpfs": {"/proc": "1Mi"}}, "tmpfs"),
    ({"tmpfs": {"/sys/fs/cgroup": "1Mi"}}, "tmpfs"),
    ({"tmpfs": {"/": "1Mi"}}, "tmpfs"),
    ({"user": "0"}, "user"),
    ({"user": 0}, "user"),
    ({"user": "1000:0"}, "user"),
    ({"user": "root"}, "user"),
    ({"readOnlyRoot": False}, "readOnlyRoot"),
    ({"securityOpt": ["seccomp=unconfined"]}, "securityOpt"),
    ({"apparmor": "unconfined"}, "apparmor"),
    ({"sysctls": {"kernel.core_pattern": "|/x"}}, "sysctls"),
    ({"runtime": "other"}, "runtime"),
    ({"oomKillDisable": True}, "oomKillDisable"),
    ({"groupAdd": ["0"]}, "groupAdd"),
    ({"ports": ["80:80"]}, "ports"),
    ({"memory": "1Ti"}, "memory"),
    ({"cpus": 500}, "cpus"),
    ({"pids": 30_000}, "pids"),
    ({"env": {"TOCSIN_RUN_ID": "x"}}, "env"),
]


@pytest.fixture(scope="module")
def http(databases: Any, template_database: str) -> Iterator[TestClient]:
    name = databases.create(template=template_database)
    settings = Settings(database_url=databases.server.url_of(name))
    with TestClient(create_app(settings)) as client:
        yield client
    engine_for(settings.database_url).dispose()
    databases.drop(name)


@pytest.mark.parametrize(
    ("more", "field"), ESCAPES, ids=[f"{n}-{field}" for n, (_, field) in enumerate(ESCAPES)]
)
def test_escape_option_is_rejected(http: TestClient, more: dict[str, Any], field: str) -> None:
    answer = http.post("/jobs", json={"name": "x", "task": {"docker": TASK | more}})
    assert answer.status_code == 422, answer.text
    (error,) = answer.json()["errors"]
    assert error["pointer"].startswith(f"#/task/docker/{field}"), error
    assert error["fix"]
    assert http.get("/jobs/name:x").status_code == 404


def test_harmless_options_need_no_policy(http: TestClient) -> None:
    task = {**TASK, "user": "1000", "memory": "64Mi", "env": {"A": "b"}, "tmpfs": {"/scratch": "8Mi"}}
    assert http.post("/jobs", json={"name": "fine", "task": {"docker": task}}).status_code == 201


def test_policy_allows_only_its_options_to_its_team(
    databases: Any, template_database: str, tmp_path: Path
) -> None:
    file = tmp_path / "policy.yaml"
    rights = "{root: true, networks: [internal], writableRoot: true}"
    file.write_text(f"docker: {{teams: {{default: {rights}, ops: {rights}}}}}\n")
    name = databases.create(template=template_database)
    url = databases.server.url_of(name)
    options = {"user": "0", "network": "internal", "readOnlyRoot": False}
    document = {"name": "x", "owner": "ops", "task": {"docker": TASK | options}}
    with TestClient(create_app(Settings(database_url=url, policy_file=str(file)))) as http:
        assert http.post("/jobs", json=document).status_code == 201
    file.write_text(f"docker: {{teams: {{ops: {rights}}}}}\n")
    with TestClient(create_app(Settings(database_url=url, policy_file=str(file)))) as http:
        # `owner` is a free text: it gives the job no rights of another team.
        errors = http.post("/jobs", json=document | {"name": "y"}).json()["errors"]
        assert {error["pointer"] for error in errors} == {f"#/task/docker/{field}" for field in options}
        assert all("write it as `docker.teams.default`" in error["fix"] for error in errors)
    engine_for(url).dispose()
    databases.drop(name)
