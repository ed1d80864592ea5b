"""Checks of a database server's disk and of its archive of the write-ahead log. They need no special rights."""

from __future__ import annotations

import re
from collections.abc import Iterator

import psycopg

from tocsin.diagnosis.databases import Part
from tocsin.diagnosis.findings import Finding, finding

_MAX_UNARCHIVED = 2  # segments; one is being written, and another one may be being archived
# Shared memory of the server. It counts no failure if the command is missing or not executable.
_ARCHIVER = """
SELECT last_failed_time > coalesce(last_archived_time, '-infinity'), last_archived_wal,
       coalesce(last_archived_time, a.stats_reset) < clock_timestamp() - %s * interval '1 second',
       pg_current_wal_lsn() - '0/0', w.wal_bytes, pg_size_bytes(current_setting('wal_segment_size'))
FROM pg_stat_archiver a, pg_stat_wal w WHERE current_setting('archive_mode') <> 'off' AND NOT pg_is_in_recovery()
"""
IDLE_SECONDS = 60  # without an archived segment; a busy archiver may be far behind
# The rows exceed work_mem, so the server writes a temporary file of 280 kB.
_SPILL = "SET LOCAL work_mem = '64kB'; SELECT count(*) FROM generate_series(1, 20000)"


def archive(part: Part) -> Iterator[Finding]:
    """Check that the server archives its log, if it is set up to."""
    for has_failed, last_file, is_idle, position, written, size in part.conn.execute(
        _ARCHIVER, (IDLE_SECONDS,)
    ):
        if last_file is None:
            unarchived = written // size
        elif re.fullmatch("[0-9A-F]{24}", last_file):  # timeline, and the segment's number in two parts
            unarchived = position // size - (
                int(last_file[8:16], 16) * (2**32 // size) + int(last_file[16:], 16)
            )
        else:
            unarchived = 0
        if has_failed or (is_idle and unarchived > _MAX_UNARCHIVED):
            yield finding("archive_failing", f"shard {part.shard.name} cannot archive its write-ahead log")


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
