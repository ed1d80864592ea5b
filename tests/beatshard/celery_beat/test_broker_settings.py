"""Brokers with TLS, a private CA, client certificates and a key prefix, as configured in the app."""

from __future__ import annotations

import json
import ssl
from pathlib import Path

import pytest
from kombu import Connection

from tests.beatshard.celery_beat.beat_processes import beat
from tests.support.certificates import Authority
from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.services import REDIS

pytestmark = pytest.mark.slow


@pytest.fixture
def certificates(tmp_path: Path) -> dict[str, str]:
    """Return the certificate files, keyed as in RabbitMQ's `broker_use_ssl`."""
    authority = Authority()
    certificate, key = authority.issue("localhost")
    files = {"ca_certs": authority.pem, "certfile": certificate, "keyfile": key}
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    return {name: str(tmp_path / name) for name in files}


def receive(url: str, tls: dict[str, str | int], options: dict[str, str]) -> str:
    """Return the name of a task in the team's queue."""
    with Connection(url, ssl=dict(tls), transport_options=options) as connection:
        message = connection.SimpleQueue("team", no_ack=True).get(timeout=PATIENCE)
        return str(message.headers["task"])


def test_redis_with_certificates_and_a_key_prefix(
    tmp_path: Path, certificates: dict[str, str], database_url: str
) -> None:
    port = reserve_port()
    files = {"ca-cert-file": "ca_certs", "cert-file": "certfile", "key-file": "keyfile"}
    lines = [f"tls-{option} {certificates[name]}" for option, name in files.items()]
    config = tmp_path / "redis.conf"
    config.write_text(
        "\n".join([*lines, "port 0", f"tls-port {port}", "bind 127.0.0.1 ::1", f"dir {tmp_path}"])
    )
    tls = {f"ssl_{name}": path for name, path in certificates.items()} | {
        "ssl_cert_reqs": ssl.CERT_REQUIRED.value
    }
    options = {"global_keyprefix": "shop:"}
    url = f"rediss://localhost:{port}/0"
    with Process([REDIS.program(), str(config)], name="redis") as server:
        server.wait_for_line("Ready to accept connections")
        with beat(database_url, url, options, TEAM_BROKER_TLS=json.dumps(tls)):
            assert receive(url, tls, options) == "team.tick"


def test_broker_of_another_kind_gets_the_tasks(tmp_path: Path, database_url: str) -> None:
    options = dict.fromkeys(("data_folder_in", "data_folder_out"), str(tmp_path))
    options["control_folder"] = str(tmp_path / "control")
    with beat(database_url, "filesystem://", options) as process:
        assert receive("filesystem://", {}, options) == "team.tick"
    assert process.text().count("delayed_tasks_disabled") == 1


@pytest.mark.long
def test_rabbitmq_with_an_authority_of_the_team(
    tmp_path: Path, certificates: dict[str, str], database_url: str
) -> None:
    port = reserve_port()
    files = {"cacertfile": "ca_certs", "certfile": "certfile", "keyfile": "keyfile"}
    lines = [f"ssl_options.{option} = {certificates[name]}" for option, name in files.items()]
    lines += [f"listeners.ssl.1 = 127.0.0.1:{port}", "ssl_options.verify = verify_peer"]
    tls = {**certificates, "cert_reqs": ssl.CERT_REQUIRED.value}
    with RabbitNode(tmp_path / "rabbitmq", config=[*lines, "ssl_options.fail_if_no_peer_cert = true"]):
        url = f"amqps://guest:guest@localhost:{port}//"
        with beat(database_url, url, TEAM_BROKER_TLS=json.dumps(tls)):
            assert receive(url, {**tls, "server_hostname": "localhost"}, {}) == "team.tick"
        wrong = f"amqps://guest:guest@127.0.0.1:{port}//"  # the certificate is that of localhost
        with beat(database_url, wrong, ready=False, TEAM_BROKER_TLS=json.dumps(tls)) as process:
            process.wait_for_line("certificate is not valid for '127.0.0.1'")
