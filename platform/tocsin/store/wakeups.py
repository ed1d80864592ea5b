"""Notifications of PostgreSQL that wake nodes and workers."""

from __future__ import annotations

NOTIFY = "SELECT pg_notify('tocsin', '')"
# The payload is the queue that a worker must serve to claim the run, and the run.
START_CHANNEL = "tocsin_start"
# Payload on channel `tocsin`: workers were notified as well, so a node need not hurry.
WORKERS_FIRST = "start"
