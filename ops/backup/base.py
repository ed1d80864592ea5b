#!/usr/bin/env python3
"""Base backup of a running Postgres server, made on its host, for systems without `pg_basebackup`.

    ops/backup/base.py URL DATA_DIRECTORY TARGET

Postgres continues to write while its files are copied. Missing or partly copied data is recovered from the
write-ahead log, so the backup is unusable unless `archive.sh` is active. Tablespaces are rejected.
"""

from __future__ import annotations

import shutil
import sys
from contextlib import suppress
from pathlib import Path

import psycopg

# Postgres recreates these contents at each start; the write-ahead log comes from the archive.
EMPTIED = {
    "pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_wal",
}  # fmt: skip
LEFT_OUT = shutil.ignore_patterns(
    "postmaster.*", "*.signal", "pgsql_tmp*", "pg_internal.init*", "backup_label*"
)
STATEMENTS = ("SELECT pg_backup_start('tocsin', fast => true)", "SELECT labelfile FROM pg_backup_stop()")
STATEMENTS_BEFORE_15 = (
    "SELECT pg_start_backup('tocsin', fast => true, exclusive => false)",
    "SELECT labelfile FROM pg_stop_backup(exclusive => false)",
)


def left_out(directory: str, names: list[str]) -> set[str]:
    """Return the entries of a directory that are not copied."""
    return set(names) if Path(directory).name in EMPTIED else LEFT_OUT(directory, names)


def copy(source: str, target: str) -> None:
    """Copy a file if it still exists: the write-ahead log also records tables dropped during the backup."""
    with suppress(FileNotFoundError):
        shutil.copy2(source, target)


def main(url: str, data: Path, target: Path) -> None:
    """Copy the files between the start and the end of a backup, which Postgres requires to be in one session."""
    if any((data / "pg_tblspc").iterdir()):
        sys.exit("this script copies no tablespaces: take pg_basebackup")
    if target.exists():
        sys.exit(f"{target} exists: use another target")
    with psycopg.connect(url, autocommit=True) as connection:
        start, stop = STATEMENTS if connection.info.server_version >= 150000 else STATEMENTS_BEFORE_15
        connection.execute(start)
        shutil.copytree(data, target, ignore=left_out, copy_function=copy)
        row = connection.execute(stop).fetchone()
    assert row is not None
    (target / "backup_label").write_text(row[0])
    print(f"{target} is complete")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: base.py URL DATA_DIRECTORY TARGET")
    try:
        main(sys.argv[1].replace("+psycopg", "", 1), Path(sys.argv[2]), Path(sys.argv[3]))
    except (psycopg.Error, OSError) as error:
        sys.exit(f"no backup was made: {error}")
