#!/usr/bin/env bash
# Makes a data directory from a base backup. Postgres, started on it, reads the log up to TIME and then opens.
#
#   restore.sh BASE WAL_DIRECTORY '2026-05-04 12:30:00+00' DATA_DIRECTORY
set -euo pipefail
[ $# -eq 4 ] || { echo "usage: restore.sh BASE WAL_DIRECTORY TIME DATA_DIRECTORY" >&2; exit 2; }
[ ! -e "$4" ] || { echo "$4 exists: move it away, it may be all that you have" >&2; exit 1; }

wal=$(realpath --canonicalize-existing "$2")  # PostgreSQL reads it from another working directory
cp --archive "$1" "$4"
cat >>"$4/postgresql.auto.conf" <<END
restore_command = 'cp "$wal/%f" "%p"'
recovery_target_time = '$3'
recovery_target_action = 'promote'
END
touch "$4/recovery.signal"
