"""Declaration of the broker's queues, and the options for connecting to it. No other module does either.

`declare` works on connections of py-amqp and kombu, with its own channels. If a queue was declared with other
arguments, the broker closes the channel (406). The queue is then used as it is, because a queue without dead letters
is better than none; a log line explains what to do.

A RabbitMQ that does not respond is detected by heartbeats within twice their interval, a Redis by the read timeout,
and both by the kernel if written data is not acknowledged for as long.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import logging
import socket
import ssl
import uuid
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import kombu
from amqp import Message
from amqp.exceptions import AccessRefused, ChannelError, NotFound, PreconditionFailed
from kombu.connection import Connection
from kombu.entity import Exchange, Queue, binding
from kombu.exceptions import OperationalError
from kombu.utils.url import parse_url

from tocsin.config.queues import DEAD, QUEUES, dead_arguments, is_amqp, queue_arguments
from tocsin.config.settings import Settings, connect_timeout_in
from tocsin.errors import InvalidError, Problem

log = logging.getLogger(__name__)
HEARTBEAT = 5  # seconds between two heartbeats; the connection is closed after twice that without one
CONNECT = 4.0  # seconds for the connection and for each step of the handshake
_IO_TIMEOUT = 10.0  # maximum seconds for one read or write
REDIS = ("redis", "sentinel")  # URL schemes of Redis, Valkey and their sentinels begin with these
VERIFY_FIX = (
    "add ?ssl_cert_reqs=required&ssl_check_hostname=true to the broker's URL, and &ssl_ca_certs=FILE for a private"
    " authority; ssl_cert_reqs=none accepts any certificate without this warning"
)
# kombu's spellings.
_CERT_REQS = (
    "required",
    "optional",
    "none",
    "CERT_REQUIRED",
    "CERT_OPTIONAL",
    "CERT_NONE",
)
_KEEPALIVE = {
    "TCP_USER_TIMEOUT": int(_IO_TIMEOUT * 1000),  # milliseconds
    "TCP_KEEPIDLE": 5,  # seconds
    "TCP_KEEPINTVL": 2,  # seconds
    "TCP_KEEPCNT": 3,
}


class _TlsOptions(dict[str, Any]):
    """TLS options that let kombu check the host name of each broker to which it fails over.

    kombu replaces None by the host name of the first broker only. Here the item always reads as None, so kombu writes
    it for each broker; the connection copies the dict and gets the written value.
    """

    def __getitem__(self, name: str) -> Any:
        return None if name == "server_hostname" else super().__getitem__(name)


class BlockedBrokerError(OperationalError):
    """Error: the broker has an alarm."""


def connection_arguments(settings: Settings, url: str) -> dict[str, Any]:
    """Return the arguments of kombu's `Connection` to this broker's `address`: timeouts and options."""
    return {
        "connect_timeout": connect_timeout(settings),
        "transport_options": {**transport_options(url, connect_timeout(settings)), **settings.broker_options},
        **({"ssl": tls} if (tls := tls_options(settings, url)) else {}),
    }


def address(url: str) -> str:
    """Return the URL for kombu, without the TLS parameters of Redis: with them, kombu would ignore `tls_options`."""
    if not _tls_parameters(url):
        return url
    parts = urlsplit(url)
    parameters = [(name, value) for name, value in parse_qsl(parts.query) if not name.startswith("ssl_")]
    return parts._replace(query=urlencode(parameters)).geturl()


def connect_timeout(settings: Settings) -> float:
    """Return the seconds for connecting to the broker: `connect_timeout` of its URL, or the default."""
    return connect_timeout_in(settings.broker_url) or CONNECT


def connection(settings: Settings, url: str) -> Any:
    """Return kombu's connection to this broker, which is not yet open."""
    connect: Any = Connection
    return connect(address(url), **connection_arguments(settings, url))


def broker_id(urls: Iterable[str], options: Mapping[str, Any]) -> str:
    """Return a hash of a broker's addresses that does not depend on credentials or on default values."""
    addresses = sorted(map(_location, urls))
    scope = [options.get(name) for name in ("global_keyprefix", "master_name")]
    return hashlib.sha256(json.dumps([addresses, scope]).encode()).hexdigest()[:16]


def _location(url: str) -> str:
    connect: Any = Connection
    try:
        info = connect(url).info()
    except KeyError:  # the scheme is not a transport, which the app then names in `broker_transport`
        return url.rpartition("@")[2]
    return f"{info['hostname']}:{info['port']}/{str(info['virtual_host']).strip('/') or 0}"


def tls_options(settings: Settings, url: str) -> dict[str, Any]:
    """Return the TLS options of a broker. The certificate of RabbitMQ must be one for its host name."""
    if url.startswith(REDIS):
        return _redis_tls_options(settings, url)
    checked = settings.broker_tls.get("cert_reqs") != ssl.CERT_NONE
    if checked and (url.startswith("amqps:") or (settings.broker_tls and is_amqp(url))):
        if urlsplit(url).hostname == "localhost":  # kombu connects to 127.0.0.1 and would check that name
            return {"server_hostname": "localhost", **settings.broker_tls}
        return _TlsOptions({"server_hostname": None, **settings.broker_tls})
    return dict(settings.broker_tls)


def _tls_parameters(url: str) -> dict[str, Any]:
    parse: Any = parse_url
    with suppress(KeyError):  # a misspelt value stays in the URL, where kombu refuses it
        return parse(url).get("ssl", {}) if url.startswith("rediss:") else {}
    return {}


def _redis_tls_options(settings: Settings, url: str) -> dict[str, Any]:
    from redis import SSLConnection  # processes with RabbitMQ do without redis-py

    options = _tls_parameters(url) or settings.broker_tls
    if options and "ssl_exclude_verify_flags" in inspect.signature(SSLConnection).parameters:
        return {"ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT], **options}  # as in `security/tls.py`
    return dict(options)


def check_redis_client(settings: Settings) -> None:
    """Raise InvalidError if kombu refuses the installed redis-py, which it would only do when it connects."""
    if not settings.broker_urls[0].startswith(REDIS):
        return
    import redis

    if kombu.VERSION[:2] >= (5, 7) and redis.VERSION[:2] < (6, 1):
        detail = f"kombu {kombu.__version__} cannot use Redis through redis-py {redis.__version__}"
        fix = "run pip install 'redis>=6.1', or keep that version with pip install 'celery<5.7'"
        raise InvalidError([Problem(pointer="TOCSIN_BROKER_URL", code="setting", detail=detail, fix=fix)])


def is_unverified(settings: Settings) -> bool:
    """Return whether kombu accepts any certificate of Redis although the user has not chosen that.

    Options in the URL replace those of TOCSIN_BROKER_TLS, and with any option redis-py verifies by default.
    """
    for url in settings.broker_urls:
        options = {name: value for name, value in parse_qsl(urlsplit(url).query) if name.startswith("ssl_")}
        is_misspelt = options.get("ssl_cert_reqs", "none") not in _CERT_REQS
        if url.startswith("rediss:") and (is_misspelt or not (options or settings.broker_tls)):
            return True
    return False


def warn_if_unverified(settings: Settings) -> None:
    """Log a warning if the certificate of Redis is not verified."""
    if is_unverified(settings):
        log.warning("broker_unverified: the certificate of Redis is not verified; %s", VERIFY_FIX)


def check_redis_primary(channel: Any) -> None:
    """Raise redis-py's ReadOnlyError if the server of a kombu channel is a replica.

    After a failover the former primary keeps its connections and answers pings. The command changes nothing, and
    needs no right that kombu does not need.
    """
    channel.client.srem(channel.keyprefix_queue % "tocsin", "")


def probe_channel(connection: Any) -> Any:
    """Return a new channel of py-amqp for `check_no_alarm`."""
    channel = connection.channel()
    channel.tx_select()
    return channel


def check_no_alarm(channel: Any) -> None:
    """Raise BlockedBrokerError if RabbitMQ takes no messages.

    RabbitMQ blocks only a connection that publishes. The message is rolled back, so it does not count as unroutable.
    """
    connection = channel.connection
    on_blocked = connection.on_blocked
    connection.on_blocked = raise_blocked
    try:
        type(channel).basic_publish(channel, Message(b""))  # that of the instance may wait for a confirm
        channel.tx_rollback()
    finally:
        connection.on_blocked = on_blocked


def raise_blocked(_reason: object = None) -> None:
    """Raise the error for a connection that RabbitMQ has blocked."""
    raise BlockedBrokerError("the broker has a memory or disk alarm and takes no messages")


def transport_options(broker_url: str, connect_seconds: float = CONNECT) -> dict[str, Any]:
    """Return timeouts and keepalives of a connection to RabbitMQ or Redis; nothing for another broker."""
    if broker_url.startswith(REDIS):
        return {
            "socket_timeout": _IO_TIMEOUT,
            "socket_connect_timeout": connect_seconds,
            "socket_keepalive": True,
            "health_check_interval": int(_IO_TIMEOUT),
        }
    if not is_amqp(broker_url):
        return {}
    return {
        "read_timeout": _IO_TIMEOUT,
        "write_timeout": _IO_TIMEOUT,
        # Keyed by the system's numbers; not every system has every option.
        "socket_settings": {
            getattr(socket, name): value for name, value in _KEEPALIVE.items() if hasattr(socket, name)
        },
    }


def queues(broker_url: str, names: Iterable[str] = tuple(QUEUES.values()), **options: Any) -> list[Queue]:
    """Return the queues for kombu, on the default exchange; quorum queues on RabbitMQ."""
    return [
        Queue(  # type: ignore[no-untyped-call]
            name,
            Exchange(""),  # type: ignore[no-untyped-call]
            routing_key=name,
            durable=True,
            queue_arguments=queue_arguments(broker_url, name),
            **options,
        )
        for name in names
    ]


def declare(connection: Any, broker_url: str, names: Iterable[str]) -> None:
    """Declare these queues and the dead letter queue. Other brokers create a queue with its first message."""
    if not is_amqp(broker_url):
        return
    channel = connection.channel()
    channel.exchange_declare(DEAD, "fanout", durable=True, auto_delete=False)
    for name, queue_args in (
        (DEAD, dead_arguments()),
        *((name, queue_arguments(broker_url, name)) for name in names),
    ):
        try:
            channel.queue_declare(name, durable=True, auto_delete=False, arguments=queue_args)
        except PreconditionFailed as error:
            log.error(
                "queue_arguments_differ queue=%s error=%s: if its arguments differ, delete the queue when it "
                "is empty; if the virtual host has too many queues, raise its limit",
                name,
                error.reply_text,
            )
            channel = connection.channel()
    channel.queue_bind(DEAD, DEAD)
    with suppress(connection.channel_errors):
        channel.close()


def depth(connection: Any, name: str) -> int | None:
    """Return the number of messages ready for delivery; None when the queue does not exist. Declares nothing."""
    channel = connection.channel()
    try:
        declared = channel.queue_declare(name, passive=True)
    except ChannelError as error:  # costs the channel
        if int(error.reply_code or 0) != NotFound.code:
            raise
        return None
    channel.close()
    return int(declared.message_count)


def is_as_declared(connection: Any, broker_url: str, name: str) -> bool:
    """Return whether an existing queue has the arguments that `declare` uses."""
    arguments = dead_arguments() if name == DEAD else queue_arguments(broker_url, name)
    channel = connection.channel()
    try:
        channel.queue_declare(name, durable=True, auto_delete=False, arguments=arguments)
    except PreconditionFailed:  # costs the channel
        return False
    channel.close()
    return True


def missing_rights(connection: Any) -> str:
    """Return why the user may not create or read queues as nodes and workers do; empty if it may. Needs RabbitMQ.

    Creates a temporary queue with each prefix that they use.
    """
    try:
        for prefix in ("tocsin.", "tocsin@", "celery@", "celeryev."):
            channel = connection.channel()
            name = f"{prefix}doctor.{uuid.uuid4().hex}"
            channel.queue_declare(name, exclusive=True, auto_delete=True)
            channel.basic_get(name, no_ack=True)
            channel.queue_delete(name)
            channel.close()
    except AccessRefused as error:
        return str(error.reply_text)
    return ""


def refusal(connection: Any) -> str:
    """Return why the broker accepts no messages (a disk or memory alarm); empty when it does. Needs kombu.

    Sends two messages to no queue, which are dropped, on a separate connection, which an alarm blocks after the first
    one.
    """
    reasons: list[str] = []
    confirmed: list[int] = []
    probe = connection.clone()
    try:
        probe.connect()
        probe.connection.on_blocked = reasons.append
        channel = probe.channel()
        channel.confirm_select()
        channel.events["basic_ack"].add(lambda tag, _: confirmed.append(tag))
        for count in (1, 2):
            channel.basic_publish(Message(""), routing_key=f"{DEAD}.nowhere")
            while len(confirmed) < count and not reasons:
                probe.drain_events(timeout=_IO_TIMEOUT)
    finally:
        probe.collect()  # a blocked connection cannot be closed normally
    return reasons[0] if reasons else ""


def entities(declarations: Iterable[dict[str, Any]]) -> list[Any]:
    """Return the queues and exchanges of a Celery app, from the result of their `as_dict(recurse=True)`."""
    return [_app_queue(fields) if "exchange" in fields else _app_exchange(fields) for fields in declarations]


def _app_exchange(fields: dict[str, Any] | None) -> Any:
    return fields and Exchange(**fields)  # type: ignore[no-untyped-call]


def _app_queue(fields: dict[str, Any]) -> Any:
    bindings = [
        binding(**item | {"exchange": _app_exchange(item["exchange"])})  # type: ignore[no-untyped-call]
        for item in fields.get("bindings") or ()
    ]
    return Queue(**fields | {"exchange": _app_exchange(fields["exchange"]), "bindings": bindings})  # type: ignore[no-untyped-call]
