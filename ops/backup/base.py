#!/usr/bin/env python3
"""A base backup of a running Postgres, made on its own machine: for where `pg_basebackup` is not installed.

    ops/backup/base.py URL DATA_DIRECTORY TARGET

Postgres writes on while its files are copied. What the copy lacks or has by halves is in the write-ahead log, without
which it is worth nothing: `archive.sh` has to be at work. Tablespaces are refused.
"""

from __future__ import annotations

import shutil
import sys
from contextlib import suppress
from pathlib import Path

import psycopg

# Made anew at each start; the log comes from the archive.
EMPTIED = {
    "pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_wal",
}  # fmt: skip
LEFT_OUT = shutil.ignore_patterns(
    "postmaster.*", "*.signal", "pgsql_tmp*", "pg_internal.init*", "backup_label*"
)


def left_out(directory: str, names: list[str]) -> set[str]:
    """What of a directory is not copied."""
    return set(names) if Path(directory).name in EMPTIED else LEFT_OUT(directory, names)


def copy(source: str, target: str) -> None:
    """A table that is dropped meanwhile is in the log as well."""
    with suppress(FileNotFoundError):
        shutil.copy2(source, target)


def main(url: str, data: Path, target: Path) -> None:
    """Begin, copy, end; both in one session, as Postgres wants it."""
    if any((data / "pg_tblspc").iterdir()):
        sys.exit("this script copies no tablespaces: take pg_basebackup")
    if target.exists():
        sys.exit(f"{target} exists: use another target")
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("SELECT pg_backup_start('tocsin', fast => true)")
        shutil.copytree(data, target, ignore=left_out, copy_function=copy)
        row = connection.execute("SELECT labelfile FROM pg_backup_stop()").fetchone()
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
