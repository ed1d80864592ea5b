#!/usr/bin/env bash
# Makes a data directory from a base backup. Postgres, started on it, reads the log up to TIME and then opens.
#
#   restore.sh BASE WAL_DIRECTORY '2026-05-04 12:30:00+00' DATA_DIRECTORY
set -euo pipefail
[ $# -eq 4 ] || { echo "usage: restore.sh BASE WAL_DIRECTORY TIME DATA_DIRECTORY" >&2; exit 2; }
[ ! -e "$4" ] || { echo "$4 exists: move it away, it may be all that you have" >&2; exit 1; }
[ -f "$1/backup_label" ] || { echo "$1 is not a base backup: it has no file backup_label" >&2; exit 1; }
date --date="$3" >/dev/null 2>&1 || { echo "'$3' is not a time: write it like '2026-05-04 12:30:00+00'" >&2; exit 2; }
wal=$(realpath --canonicalize-existing "$2")  # PostgreSQL reads it from another working directory

# Each restore and each promotion begins a timeline, and archives its history file. By default PostgreSQL follows the
# newest one, which lacks what an earlier restore has discarded. The right one is the one that was in use at TIME.
history=$(find "$wal" -maxdepth 1 -name '*.history' ! -newermt "$3" -printf '%f\n' | sort | tail -n 1)
timeline=current
[ -z "$history" ] || timeline=$((16#${history%.history}))

cp --archive "$1" "$4"
rm -f "$4/standby.signal"  # in a backup of a standby
# A promoted standby archives the last segment of the former primary as .partial.
# The last command removes these lines: a standby that is copied from this server would promote itself at the target.
cat >>"$4/postgresql.auto.conf" <<END
restore_command = 'cp "$wal/%f" "%p" 2>/dev/null || cp "$wal/%f.partial" "%p"'
recovery_target_time = '$3'
recovery_target_timeline = '$timeline'
recovery_target_action = 'promote'
recovery_end_command = 'sed -i -E "/^(restore_command|recovery_target|recovery_end_command)/d" postgresql.auto.conf'
END
touch "$4/recovery.signal"
echo "PostgreSQL will replay timeline $timeline up to $3"
