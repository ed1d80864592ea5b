"""`tocsin import systemd`: triggers, drop-ins, and the script that starts and stops the service."""

from __future__ import annotations

import io
import os
import signal
import subprocess
from datetime import UTC, datetime

import pytest

from tests.cli.importing.conftest import HOST
from tests.support import services
from tocsin import schedules

SYSTEMD = ("systemd", *HOST)


def import_timer(run_import, settings, name="backup.timer"):
    return run_import(*SYSTEMD, text=f"[Unit]\nDescription=Backup\n\n[Timer]\n{settings}\n", name=name)


def test_job_starts_the_service_as_root(run_import):
    report = import_timer(run_import, "OnCalendar=daily\nPersistent=yes\nRandomizedDelaySec=1min 30s")
    [job] = report.jobs
    assert (report.results, job.name, job.description) == (["imported"], "db-1.backup", "Backup")
    assert (job.task.command.user, job.retry_policy.max_attempts) == ("root", 1)
    assert (job.concurrency.overlap, job.catch_up.mode, job.schedule.jitter.seconds) == (
        "queue_one",
        "latest",
        90,
    )
    assert import_timer(run_import, "OnCalendar=daily").jobs[0].catch_up.mode == "none"


@pytest.mark.parametrize(
    "calendars",
    [
        ["weekly"],
        ["Mon..Fri 07:30"],
        ["*-*-* 6,18:00 Asia/Tokyo"],
        ["Sat *-*-1..7 18:00:00"],
        ["Mon..Fri 22:30", "Sat,Sun 20:00"],
        ["Mon 05:00 UTC", "*-*~01 07:00 UTC"],
        ["Sat *-*-1..7 18:00", "*-*-15 12:00"],
    ],
)
def test_times_are_those_of_systemd(calendars, run_import):
    [job] = import_timer(run_import, "\n".join(f"OnCalendar={calendar}" for calendar in calendars)).jobs
    output = subprocess.check_output(
        [
            services.SYSTEMD.program(),
            "calendar",
            "--iterations=8",
            "--base-time=2025-05-01 00:00 UTC",
            *calendars,
        ],
        env={"PATH": os.environ["PATH"], "TZ": "Europe/Berlin"},
        text=True,
    )
    expected = sorted({" ".join(line.split()[-3:-1]) for line in output.splitlines() if "(in UTC)" in line})
    times = [datetime(2025, 5, 1, tzinfo=UTC)]
    for _ in range(8):
        times.append(schedules.next_after(job.schedule, times[-1]))
    assert [f"{time:%F %T}" for time in times[1:]] == expected[:8]


@pytest.mark.parametrize(
    ("settings", "result", "detail"),
    [
        ("OnCalendar=daily\nRandomizedDelaySec=12h", "changed", "shortened to 1h"),
        ("OnBootSec=15min\nOnUnitActiveSec=1d", "changed", "left out: OnBootSec"),
        ("OnCalendar=daily\nOnUnitActiveSec=5h", "changed", "becomes `every`"),
        ("OnCalendar=02:30", "changed", "systemd leaves out"),
        ("OnBootSec=15min", "refused", "leave it in systemd"),
        ("OnCalendar=daily\nOnBootSec=", "refused", "leave it in systemd"),
        ("OnUnitActiveSec=soon", "refused", "not a valid time span"),
        ("OnCalendar=sometimes", "refused", "sometimes"),
        ("OnCalendar=2020-01-01", "refused", "no future time"),
        ("OnCalendar=05:00 UTC\nOnCalendar=06:00", "refused", "different time zones"),
        ("OnCalendar=daily\nUnit=a; reboot", "refused", "not a plain unit name"),
    ],
)
def test_differences_are_reported(settings, result, detail, run_import):
    report = import_timer(run_import, settings)
    assert (report.results, detail in report.details[0]) == ([result], True), report.details


def test_start_keeps_a_later_year_of_the_timer(run_import):
    text = "[Timer]\nOnCalendar=2098-*-01 UTC\n"
    [job] = run_import(*SYSTEMD, "--start", "tomorrow", text=text, name="backup.timer").jobs
    assert job.schedule.start == datetime(2098, 1, 1, tzinfo=UTC)


def test_only_instances_of_system_timers_are_imported(run_import):
    settings = "OnCalendar=daily\nUnit=dump@%i.service"
    [job] = import_timer(run_import, settings, "backup@15-main.timer").jobs
    assert (job.name, "--wait dump@15-main.service" in job.task.command.script) == (
        "db-1.backup-15-main",
        True,
    )
    for name in ("backup@.timer", "backup.service", "systemd/user/backup.timer"):
        assert import_timer(run_import, settings, name).results == ["refused"]


def test_drop_ins_override_the_timer(run_import, tmp_path):
    drop_in = "[Timer]\nOnCalendar=\nOnCalendar=Mon \\\n# comment\n  05:00\n"
    (tmp_path / "backup.timer.d").mkdir()
    (tmp_path / "backup.timer.d" / "override.conf").write_text(drop_in)
    [job] = import_timer(run_import, "OnCalendar=daily").jobs
    assert job.document()["schedule"]["cron"] == "0 5 * * 1"
    listing = (
        f"# /lib/systemd/system/backup.timer\n{(tmp_path / 'backup.timer').read_text()}\n"
        f"# /etc/systemd/system/backup.timer.d/override.conf\n{drop_in}\n"
        "# /lib/systemd/system/other.timer\n[Timer]\nOnCalendar=hourly\n"
    )
    report = run_import(*SYSTEMD, text=listing)
    assert (report.jobs[0], report.rows[1]["entry"]) == (job, "/lib/systemd/system/other.timer")


def test_script_returns_the_exit_code_and_stops_the_service(run_import, tmp_path):
    """A script stands in for systemctl, since tests have no running systemd."""
    systemctl = tmp_path / "systemctl"
    systemctl.write_text('#!/bin/sh\necho "$@"\n[ "$1" = stop ] || exec $SERVICE\n')
    systemctl.chmod(0o755)
    command = ["sh", "-c", import_timer(run_import, "OnCalendar=daily").jobs[0].task.command.script]
    path = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    assert subprocess.call(command, env=path | {"SERVICE": "false"}) == 1
    with subprocess.Popen(
        command,
        env=path | {"SERVICE": "sleep 600"},
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:
        first_line = shell.stdout.readline()
        os.killpg(shell.pid, signal.SIGTERM)
        assert (first_line, shell.stdout.read()) == ("start --wait backup.service\n", "stop backup.service\n")
    assert shell.returncode == 143


def test_timer_on_stdin_needs_a_name(run_import, monkeypatch):
    timer = b"[Timer]\nOnCalendar=daily\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(timer)))
    assert "stdin does not name the timer" in run_import("systemd", *HOST, "--from", "-").details[0]


def test_stop_grace_is_written_as_a_duration(run_import):
    report = run_import("systemd", *HOST, text="[Timer]\nOnCalendar=daily\n", name="a.timer")
    assert b"stopGrace: 100s" in report.files["db-1.a.tocsin.yaml"]
