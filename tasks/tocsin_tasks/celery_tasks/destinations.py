"""Names by which a message reaches the workers of a Celery app: those of queues and exchanges, and routing keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from celery import Celery
from celery.app.routes import MapRoute

from tocsin.config import topology
from tocsin.config.settings import Settings

SHARED_BROKER = "tocsin"


def broker_of(app: Celery, settings: Settings) -> str:
    """Return the ID of an app's broker. That of tocsin has a fixed one, however each machine spells its address.

    Without a broker of its own, this process cannot tell whether other workers send to that of the app.
    """
    if not settings.has_broker:
        return SHARED_BROKER
    urls = app.conf.broker_write_url or app.conf.broker_url or "amqp://"
    broker = topology.broker_id(
        urls.split(";") if isinstance(urls, str) else urls, app.conf.broker_transport_options or {}
    )
    is_shared = broker == topology.broker_id(settings.broker_urls, settings.broker_options)
    return SHARED_BROKER if is_shared else broker


def of_app(app: Celery) -> frozenset[str]:
    """Return the destinations in an app's configuration and tasks. Its router functions are not called."""
    routers = [router for router in app.amqp.routes if isinstance(router, MapRoute)]
    routes = [route for router in routers for route in (*router.map.values(), *router.patterns.values())]
    values = [app.conf.task_default_queue, *app.amqp.queues.values()]
    values += [route.get("queue") if isinstance(route, Mapping) else route for route in routes]
    values += [getattr(task, "queue", None) for task in app.tasks.values()]
    return frozenset(_names(values))


def of_message(options: Mapping[str, Any]) -> frozenset[str]:
    """Return the destinations in the arguments of kombu's `publish`."""
    headers = options.get("headers") or {}
    copies = [headers.get("CC"), headers.get("BCC")]  # further routing keys on RabbitMQ
    return frozenset(_names([*map(options.get, ("exchange", "routing_key", "declare")), *copies]))


def _names(values: list[Any]) -> Iterator[str]:
    """Yield the names in these values, and use the list up."""
    while values:
        if not (value := values.pop()):
            continue
        if isinstance(value, str):
            yield value
        elif isinstance(value, list | tuple | set):
            values += value
        elif hasattr(value, "exchange"):  # a queue, or one of its bindings
            values += (getattr(value, name, None) for name in ("name", "exchange", "routing_key", "bindings"))
        else:
            values.append(getattr(value, "name", None))
