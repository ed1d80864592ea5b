"""Job and run IDs, and the partition that they belong to.

A job ID is `job_` and the 32 hex digits of a version 7 UUID (RFC 9562), so IDs sort by creation time. A run ID is
`run_`, the same 32 digits, and the scheduled time as 14 hex digits of microseconds since 1970 UTC. It is computed
from job and scheduled time alone and can be decoded again, so any process finds the partition and the shard of a run
without a look-up, and one scheduled time cannot have two run IDs.

The partition is the low ten bits of the job's UUID. They are random in a version 7 UUID; `new_job_id` sets them from
the job's (namespace, name), so the name determines the partition as well, and its uniqueness is a constraint inside
one shard. The disadvantage: a job cannot be renamed.
"""

from __future__ import annotations

import hashlib
import os
import re
from datetime import datetime
from functools import lru_cache
from uuid import UUID

from msgspec import Struct, convert

from tocsin.clock import from_micros, to_micros

PARTITIONS = 1024
_LOW_BITS = PARTITIONS - 1
_JOB = re.compile(r"job_([0-9a-f]{32})")
_BACKFILL = re.compile(r"bf_([0-9a-f]{32})")
_RUN = re.compile(r"run_([0-9a-f]{32})([0-9a-f]{14})")


class RunKey(Struct, frozen=True, order=True, cache_hash=True):
    """Content of a run ID: the job and the scheduled time (microseconds since 1970 UTC)."""

    job_id: UUID
    scheduled_us: int

    @property
    def partition(self) -> int:
        return self.job_id.int & _LOW_BITS

    @property
    def scheduled_at(self) -> datetime:
        return from_micros(self.scheduled_us)

    def __str__(self) -> str:
        return f"run_{self.job_id.hex}{self.scheduled_us:014x}"


def partition_of(job_id: UUID) -> int:
    """Return the partition, 0 to 1023, that has every row of this job."""
    return job_id.int & _LOW_BITS


def partition_of_name(namespace: str, name: str) -> int:
    """Return the partition of a job with this name, whether or not it exists."""
    digest = hashlib.blake2b(f"{namespace}\x00{name}".encode(), digest_size=2).digest()
    return int.from_bytes(digest, "big") & _LOW_BITS


def new_job_id(namespace: str, name: str, at: datetime, position: int | None = None) -> UUID:
    """Return a new job ID, created `at`, in the partition of its name.

    Up to 4,096 jobs of the same instant sort by their `position`.
    """
    millis = to_micros(at) // 1000
    rand = int.from_bytes(os.urandom(10), "big")
    if position is not None:
        rand = rand & ~(0xFFF << 64) | min(position, 0xFFF) << 64
    value = (millis & (1 << 48) - 1) << 80 | rand
    value = value & ~(0xF << 76) | 0x7 << 76  # version 7
    value = value & ~(0x3 << 62) | 0x2 << 62  # variant of RFC 9562
    return UUID(int=value & ~_LOW_BITS | partition_of_name(namespace, name))


def format_job_id(job_id: UUID) -> str:
    """Return `job_` and 32 hex digits."""
    return f"job_{job_id.hex}"


def parse_job_id(text: str) -> UUID | None:
    """Return the UUID in a job ID, or None when the text is not a job ID."""
    match = _JOB.fullmatch(text)
    return UUID(hex=match[1]) if match else None


def format_backfill_id(backfill_id: UUID) -> str:
    """Return `bf_` and 32 hex digits; the partition is that of the job."""
    return f"bf_{backfill_id.hex}"


def parse_backfill_id(text: str) -> UUID | None:
    """Return the UUID in the ID of a backfill, or None when the text is not such an ID."""
    match = _BACKFILL.fullmatch(text)
    return UUID(hex=match[1]) if match else None


def run_id(job_id: UUID, scheduled_at: datetime) -> str:
    """Return the run ID of a job's scheduled time. Raises ValueError for times before 1970."""
    micros = to_micros(scheduled_at)
    if not 0 <= micros < 1 << 56:
        raise ValueError(f"a run must be scheduled between 1970 and 4253, not at {scheduled_at}")
    return f"run_{job_id.hex}{micros:014x}"


def own_run(workflow: RunKey, seq: int) -> RunKey:
    """Return the key of activity or child number `seq` of a workflow.

    These runs have a separate job in the workflow's partition, whose ID is derived from the workflow's run:
    `own_job_id` in the database computes the same.
    """
    return RunKey(_own_job_id(workflow), workflow.scheduled_us + seq)


@lru_cache(1000)
def _own_job_id(workflow: RunKey) -> UUID:
    job = workflow.job_id.hex
    digest = hashlib.md5(f"{job}{workflow.scheduled_us}".encode(), usedforsecurity=False).hexdigest()
    # Begins with the time, so that the rows are stored together.
    return UUID(hex=f"{job[:12]}8{digest[:16]}{workflow.partition:03x}")


def own_run_id(workflow: str, seq: int) -> str:
    """Do the same as `own_run` with run IDs as text; empty for a workflow without one."""
    key = parse_run_id(workflow)
    return str(own_run(key, seq)) if key else ""


def parse_run_id(text: str) -> RunKey | None:
    """Return the job and the scheduled time of a run ID, or None when the text is not a run ID."""
    match = _RUN.fullmatch(text)
    return RunKey(convert(match[1], UUID), int(match[2], 16)) if match else None
