"""compose.yaml, without Docker. `make compose-test` runs it."""

from __future__ import annotations

import re
import sys
import tomllib

import pytest
import yaml

from tests.guards.sources import tracked
from tests.support.paths import ROOT
from tests.support.platform import Platform
from tocsin.config.settings import unknown

TEXT = (ROOT / "compose.yaml").read_text()
SERVICES = yaml.safe_load(TEXT)["services"]
OVERLAY = yaml.safe_load((ROOT / "ops/cluster/compose.yaml").read_text())["services"]
# The variables and paths of each official image, from its documentation and Dockerfile, that ops/offline/servers has too.
OFFICIAL = {
    "postgres": {"POSTGRES_USER", "POSTGRES_PASSWORD", "/var/lib/postgresql/data"},
    "rabbitmq": {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "/var/lib/rabbitmq", "/etc/rabbitmq/rabbitmq.conf"},
    "zookeeper": {
        "ZOO_MY_ID", "ZOO_SERVERS", "ZOO_ADMINSERVER_ENABLED", "ZOO_AUTOPURGE_PURGEINTERVAL", "JVMFLAGS", "/data",
        "/datalog", "/conf/logback.xml",
    },
    "redis": {"/data"},
}  # fmt: skip


def with_defaults(text: str) -> str:
    return re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", text)


def mounts(service) -> list[list[str]]:
    return [with_defaults(volume).split(":") for volume in service.get("volumes", ())]


@pytest.mark.parametrize("server", OFFICIAL)
def test_server_is_configured_only_by_the_means_of_its_official_image(server: str) -> None:
    assert with_defaults(SERVICES[server]["image"]).partition(":")[0] == server
    services = [item for name, item in [*SERVICES.items(), *OVERLAY.items()] if name.startswith(server)]
    assert {"command", "entrypoint", "user", "build"}.isdisjoint(key for item in services for key in item)
    variables = {name for item in services for name in item.get("environment", ())}
    assert variables | {mount[1] for item in services for mount in mounts(item)} == OFFICIAL[server]


def test_ports_are_on_loopback_and_in_the_manual() -> None:
    ports = [port for service in [*SERVICES.values(), *OVERLAY.values()] for port in service.get("ports", ())]
    page = (ROOT / "docs/start/compose.md").read_text()
    documented = re.findall(r"\| (\d+) \| `(\w+)` \|", page)
    assert sorted(ports) == sorted(f"127.0.0.1:${{{name}:-{port}}}:{port}" for port, name in documented)


def test_fresh_clone_has_every_mounted_file() -> None:
    sources = {mount[0] for item in [*SERVICES.values(), *OVERLAY.values()] for mount in mounts(item)}
    paths = [source for source in sources if source.startswith("./")]
    assert len(paths) > 5
    assert [path for path in paths if not tracked(path, f"{path}/*")] == []


def test_build_context_has_the_files_of_the_wheel() -> None:
    wheel = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
    included = tuple(re.findall(r"^!(\S+)", (ROOT / ".dockerignore").read_text(), re.MULTILINE))
    assert [
        path for path in [*wheel["packages"], *wheel["force-include"]] if not path.startswith(included)
    ] == []


def test_settings_exist() -> None:
    names = {name for item in [*SERVICES.values(), *OVERLAY.values()] for name in item.get("environment", ())}
    assert [warning for name in names if name.startswith("TOCSIN_") and (warning := unknown(name))] == []


@pytest.mark.slow
def test_samples_are_created(platform: Platform) -> None:
    command = [sys.executable, "-u", str(ROOT / "compose/samples/samples.py"), "127.0.0.1:0", "7420", "5555"]
    with platform.start(command, name="samples", TOCSIN_API_URL=str(platform.client.base_url)) as samples:
        line = samples.wait_for_line(r"Jobs +(.+)")
    names = sorted(job["name"] for job in platform.client.get("/jobs").json()["items"])
    assert line[1].split(", ") == names == ["container", "dst-demo", "flaky", "hello", "order"]
