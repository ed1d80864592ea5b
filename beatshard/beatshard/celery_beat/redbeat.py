"""Entries of RedBeat, read from Redis.

RedBeat need not be installed, unless its Redis is reached through Sentinel or is a cluster: its package makes these
connections.
"""

from __future__ import annotations

import json
from contextlib import closing
from datetime import datetime, timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

from celery.schedules import crontab, schedule
from redis import Redis, RedisError

from tocsin.errors import TocsinError

# Options of `redbeat_redis_options` that are not for the client.
_OWN_OPTIONS = ("retry_period", "cluster", "sentinels", "service_name", "sentinel_kwargs", "startup_nodes")


class StoreError(TocsinError):
    """Entries that cannot be read with the app's settings: the reason, and what to change."""

    code = "beat_store"

    def __init__(self, detail: str, fix: str) -> None:
        super().__init__(f"{detail}; {fix}")
        self.detail = detail
        self.fix = fix


def is_configured(app: Any) -> bool:
    """Return whether the app has settings of RedBeat."""
    return any(str(key).lower().startswith("redbeat_") for key in app.conf.keys())  # noqa: SIM118


def read(app: Any, timeout: float) -> dict[str, dict[str, Any]]:
    """Return the entries by name, as in a `beat_schedule`, with `enabled` and `last_run_at`.

    Raises StoreError, also if Redis does not respond within `timeout` seconds.
    """
    key = f"{_setting(app, 'key_prefix') or 'redbeat:'}:schedule"
    try:
        with closing(_connect(app, timeout)) as client:
            pipe = client.pipeline(transaction=False)
            keys = client.zrange(key, 0, -1)
            for entry_key in keys:
                pipe.hmget(entry_key, "definition", "meta")
            values = pipe.execute()
    except RedisError as error:
        raise StoreError(f"RedBeat's Redis: {error}", "check redbeat_redis_url") from error
    entries: dict[str, dict[str, Any]] = {}
    for entry_key, (definition, meta) in zip(keys, values, strict=True):
        if not definition:  # the entry was deleted, and its key remains until RedBeat reads it
            continue
        try:
            entry = json.loads(definition, object_hook=_typed)
            entries[str(entry.pop("name"))] = entry | json.loads(meta or "{}", object_hook=_typed)
        except ValueError, TypeError, KeyError, AttributeError:
            entries[str(entry_key)] = {"task": None, "damaged": True}
    return entries


def _setting(app: Any, name: str) -> Any:
    return app.conf.first(f"redbeat_{name}", f"REDBEAT_{name.upper()}")


def _connect(app: Any, timeout: float) -> Any:
    urls = _setting(app, "redis_url") or app.conf.broker_url or ""
    url = (urls if isinstance(urls, str) else urls[0]).split(";")[0]
    if not url.startswith(("redis", "unix:")):
        raise StoreError(
            "redbeat_redis_url is not set, and the broker is not Redis", "set it to the Redis of RedBeat"
        )
    options = _setting(app, "redis_options")
    if url.startswith("redis-") or (options or app.conf.broker_transport_options or {}).get("cluster"):
        try:
            from redbeat.schedulers import get_redis
        except ImportError:
            raise StoreError(
                "Sentinel and Redis Cluster need RedBeat's own package", "install celery-redbeat"
            ) from None
        return get_redis(app)
    tls = _setting(app, "redis_use_ssl") or app.conf.broker_use_ssl
    return Redis.from_url(
        url,
        **(tls if url.startswith("rediss:") and isinstance(tls, dict) else {}),
        **{name: value for name, value in (options or {}).items() if name not in _OWN_OPTIONS},
        **{"decode_responses": True, "socket_timeout": timeout, "socket_connect_timeout": timeout},
    )


def _typed(value: dict[str, Any]) -> Any:
    """Return the object that RedBeat wrote with its type; an unknown type stays as it is."""
    fields = {name: field for name, field in value.items() if name != "__type__"}
    match value.get("__type__"):
        case "datetime":
            zone = fields.pop("timezone", "UTC")
            offset = isinstance(zone, (int, float))
            return datetime(**fields, tzinfo=timezone(timedelta(seconds=zone)) if offset else ZoneInfo(zone))
        case "interval":
            return schedule(run_every=fields["every"], relative=fields["relative"])
        case "crontab":
            return crontab(**fields)
    return value
