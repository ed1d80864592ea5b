"""Options of connections to the broker."""

from __future__ import annotations

import pytest
from kombu.pidbox import Mailbox

from tocsin.config import topology
from tocsin.config.settings import Settings
from tocsin.config.topology import broker_id
from tocsin.errors import InvalidError
from tocsin_tasks.app import make_app

_WARNING = "broker_unverified"


@pytest.mark.parametrize(
    ("url", "tls", "is_warned"),
    [
        ("rediss://broker/0", {}, True),
        ("rediss://broker/0?ssl_cert_reqs=require", {}, True),
        ("rediss://a/0?ssl_cert_reqs=required;rediss://b/0", {}, True),
        ("rediss://broker/0?ssl_cert_reqs=required", {}, False),
        ("rediss://broker/0?ssl_cert_reqs=none", {}, False),
        ("rediss://broker/0", {"ssl_ca_certs": "/etc/ca.pem"}, False),
        ("redis://broker/0", {}, False),
    ],
)
def test_worker_warns_unless_the_user_has_decided_on_verification(url, tls, is_warned, caplog) -> None:
    make_app(Settings(broker_url=url, broker_tls=tls))
    assert (_WARNING in caplog.text) is is_warned


@pytest.mark.parametrize(
    "url", ["amqp://broker//?connect_timeout=9&heartbeat=7", "redis://broker/0?connect_timeout=9"]
)
def test_connect_timeout_of_the_url_applies(url: str) -> None:
    settings = Settings(broker_url=url)
    for connection in (
        topology.connection(settings, settings.broker_urls[0]),
        make_app(settings).connection_for_read(),
    ):
        assert (
            connection.connect_timeout == connection.transport_options.get("socket_connect_timeout", 9) == 9
        )


@pytest.mark.parametrize("value", ["10s", "0", ""])
def test_connect_timeout_must_be_seconds(value: str) -> None:
    with pytest.raises(ValueError, match="write the seconds"):
        Settings(broker_url=f"amqp://broker//?connect_timeout={value}")


def test_control_queue_is_exclusive_with_the_default_of_celery_5_6() -> None:
    mailbox: Mailbox = make_app(Settings(broker_url="amqp://broker//")).control.mailbox
    mailbox.queue_exclusive = False
    assert mailbox.get_queue("worker").exclusive


def test_worker_names_the_versions_of_redis_py_that_kombu_accepts(monkeypatch) -> None:
    monkeypatch.setattr("redis.VERSION", (5, 2, 1))
    monkeypatch.setattr("kombu.VERSION", (5, 7, 0))
    make_app(Settings(broker_url="amqp://broker"))
    with pytest.raises(InvalidError, match=r"pip install 'redis>=6\.1'"):
        make_app(Settings(broker_url="redis://broker/0"))


def test_broker_whose_url_names_no_transport_has_an_id_without_its_credentials() -> None:
    urls = ("https://a:1@sqs.example.com", "https://b:2@sqs.example.com", "https://a:1@other.example.com")
    first, same, other = (broker_id([url], {}) for url in urls)
    assert first == same != other
