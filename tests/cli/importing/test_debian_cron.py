"""The same lines print the same under Debian's cron and, imported, under a command worker. Needs root."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from tests.cli.importing.conftest import HOST
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.services import CRON

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.root]

# Variables above the entry, its user, and its command.
LINES = [
    ('MAILTO=""', "daemon", "id; pwd; umask; cat; echo $HOME $LOGNAME $SHELL $PATH"),
    ("", "root", r"id; pwd; date -u -d @0 +\%F # comment"),
    ("", "daemon", "date -u -d @0 +%F"),
    ("", "daemon", r"cat%one%%two \% three\n\\ four\\%five%"),
    ("", "daemon", "cat; echo '|'%no line end\\"),
    (
        "",
        "daemon",
        "timeout 0.1 sleep 600; echo $?; grep -E '^Sig(Blk|Ign)' /proc/self/status; ls /proc/self/fd",
    ),
    ("", "daemon", "(sleep 0.1; echo background) & echo warning >>/dev/stderr; wait; test -t 0; echo $?"),
    ("", "daemon", r"""printf '[\%s]' 'a\\b' "c\"d" e\ f '\;' \\\%"""),
    (
        "A = \" b c \"\nB='$HOME'\nC = d  e  \nD=$A:f # g\nE=it's",
        "daemon",
        "env | grep '^[A-E]=' | sort | cat -A",
    ),
    ("A=${env:HOME} ${secret:db}", "daemon", "echo \"$A\" '${env:A} $${secret:a}'; cat%${secret:db}"),
    ("HOME=/var\nLOGNAME=other\nPATH=/bin:/sbin", "daemon", "pwd; echo ~ $LOGNAME $PATH"),
    ("SHELL=/bin/bash", "daemon", "echo $SHELL {a,b}\t'tab\there'"),
]
# Cron sees only the test's file, and no settings of the host through PAM, and no signals that pytest ignores.
START_CRON = """
for directory in /var/spool /run; do mount -t tmpfs -o mode=755 none $directory; done
mkdir -p /run/etc/cron.d /run/etc/pam.d /var/spool/cron/crontabs
cp -a /etc/passwd /etc/group /etc/alternatives /run/etc
mount --bind /run/etc /etc
printf '%s required pam_permit.so\\n' auth account session > /etc/pam.d/cron
install -m 644 "$1" /etc/cron.d/test
exec env --default-signal "$2" -f
"""
POLICY = "commands: {teams: {default: [{pool: db-1, users: [root, daemon], trusted: true}]}}"


def take_outputs(directory: Path) -> list[str]:
    files = [directory / str(number) for number in range(len(LINES))]
    eventually(lambda: all(file.exists() for file in files))
    outputs = [file.read_text() for file in files]
    for file in files:
        file.unlink()
    return outputs


@pytest.mark.gate
@pytest.mark.long
def test_lines_print_the_same_as_under_cron(run_import, database_url, private_broker, tmp_path):
    (tmp_path / "policy.yaml").write_text(POLICY)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o777)
        text = "".join(
            f"{variables}\n* * * * * {user} F={directory}/{number}; trap 'mv $F.part $F' EXIT; "
            f"exec >$F.part 2>&1; {command}\n"
            for number, (variables, user, command) in enumerate(LINES)
        )
        report = run_import("crontab", "--system", *HOST, text=text)
        with Process(
            ["unshare", "--mount", "sh", "-euc", START_CRON, "sh", tmp_path / "source", CRON.program()]
        ):
            expected = take_outputs(directory)
        assert "1970-01-01" in expected[1]

        with Platform(
            database_url, private_broker, TOCSIN_POLICY_FILE=str(tmp_path / "policy.yaml")
        ) as platform:
            platform.node()
            platform.process("worker", "--commands", TOCSIN_POOLS="db-1").wait_for_line("worker_ready")
            for job in report.jobs:
                document = job.document() | {"paused": True}
                platform.wait_for_end(platform.trigger(platform.create(document.pop("name"), "", **document)))
        assert take_outputs(directory) == expected
