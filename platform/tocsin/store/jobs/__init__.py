"""Jobs: create, change and list them, compute their next time; cursors of lists, and idempotency keys."""

from __future__ import annotations

from tocsin.store.jobs.creation import create, create_all
from tocsin.store.jobs.records import Job, JobRef, get, parse_ref

__all__ = ["Job", "JobRef", "create", "create_all", "get", "parse_ref"]
