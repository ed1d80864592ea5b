"""Servers from wheels: PostgreSQL and a Redis-compatible broker, without root, Docker or system packages.

Both listen only on the loopback interface, on a free port unless one is set, and end with the process that started
them, however that process ends. They need the `dev` extra.
"""

from tocsin.embedded.broker import EmbeddedBroker
from tocsin.embedded.postgres import EmbeddedPostgres
from tocsin.embedded.supervised import EmbeddedServerError

__all__ = ["EmbeddedBroker", "EmbeddedPostgres", "EmbeddedServerError"]
