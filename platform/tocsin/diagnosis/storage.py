"""Checks of a database server's disk and of its archive of the write-ahead log. They need no special rights."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import psycopg

from tocsin.diagnosis.databases import Part
from tocsin.diagnosis.findings import Finding, finding
from tocsin.store.shards.connections import named_rows

_MAX_UNARCHIVED = 2  # segments; one is being written, and another one may be being archived
# Shared memory of the server. It counts no failure if the command is missing or not executable, and its statistics
# outlast a restart, so they may be from before archiving was on.
_ARCHIVER = """
SELECT last_failed_time > coalesce(last_archived_time, '-infinity') AS has_failed, last_archived_wal AS last_file,
       clock_timestamp() - greatest(last_archived_time, stats_reset, pg_postmaster_start_time()) AS idle_time,
       pg_current_wal_lsn() - '0/0' AS position, (pg_control_checkpoint()).redo_lsn - '0/0' AS checkpoint,
       pg_size_bytes(current_setting('wal_segment_size')) AS segment_size,
       current_setting('archive_timeout')::interval AS archive_timeout,
       current_setting('checkpoint_timeout')::interval AS checkpoint_timeout
FROM pg_stat_archiver WHERE current_setting('archive_mode') <> 'off' AND NOT pg_is_in_recovery()
"""
IDLE_SECONDS = 60  # without an archived segment; a busy archiver may be far behind
# The rows exceed work_mem, so the server writes a temporary file of 280 kB.
_SPILL = "SET LOCAL work_mem = '64kB'; SELECT count(*) FROM generate_series(1, 20000)"


def archive(part: Part) -> Iterator[Finding]:
    """Check that the server archives its log, if it is set up to."""
    for archiver in named_rows(part.conn, _ARCHIVER, None):
        if archiver.has_failed or _is_stalled(archiver):
            yield finding("archive_failing", f"shard {part.shard.name} cannot archive its write-ahead log")


def _is_stalled(archiver: Any) -> bool:
    """Return whether a complete segment waits for an idle archiver. Listing the segments needs special rights."""
    size = archiver.segment_size
    overdue = archiver.idle_time - timedelta(seconds=IDLE_SECONDS)
    if archiver.last_file is None:
        # The first checkpoint writes to the log even on an idle server, and archive_timeout then ends that segment.
        if archiver.archive_timeout and overdue > archiver.checkpoint_timeout + archiver.archive_timeout:
            return True
        first_segment = archiver.checkpoint // size  # earlier ones may be from before archiving was on
    elif re.fullmatch("[0-9A-F]{24}", archiver.last_file):  # timeline, and the segment's number in two parts
        first_segment = int(archiver.last_file[8:16], 16) * (2**32 // size) + int(archiver.last_file[16:], 16)
    else:
        return False
    return bool(overdue > timedelta(0) and archiver.position // size - first_segment > _MAX_UNARCHIVED)


def disk(part: Part) -> Iterator[Finding]:
    """Check that the server can write a file. PostgreSQL does not report free space."""
    try:
        with part.conn.transaction():
            part.conn.execute(_SPILL)
    except psycopg.errors.DiskFull:
        yield finding("disk_full", f"the disk of shard {part.shard.name} is full")
    except psycopg.errors.ConfigurationLimitExceeded:  # temp_file_limit
        return


CHECKS = (archive, disk)
