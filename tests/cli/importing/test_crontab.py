"""`tocsin import crontab`: commands, variables, names, notes and options."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from tests.cli.importing.conftest import HOST
from tocsin.model.secret_reference import fill_secrets
from tocsin.security.operator_policy import OperatorPolicy
from tocsin_cli.importing.programs import program_of

USER = ("crontab", "--user", "shop", *HOST)
SYSTEM = ("crontab", "--system", *HOST)


def test_job_behaves_like_cron(run_import):
    report = run_import(*SYSTEM, text="# nightly\n\n 0 4 * * *  postgres  pg_dump shop # full\n")
    [job] = report.jobs
    assert (report.code, report.results, report.rows[0]["entry"][-9:]) == (0, ["imported"], "/source:3")
    assert (job.task.command.script, job.task.command.user) == ("pg_dump shop # full", "postgres")
    assert (job.pool, job.timeout_sec, job.retry_policy.max_attempts) == ("db-1", 86_400, 1)
    assert (job.concurrency.overlap, job.catch_up.mode) == ("allow", "none")
    assert report.err.startswith("1 job, 0 entries refused\n")


@pytest.mark.parametrize(
    ("command", "script", "stdin", "note"),
    [
        (r"date +\%F", "date +%F", None, ""),
        ("date +%F", "date +", "F\n", r"write \% for a percent sign"),
        (r"cat%a%%b\%c\d%", "cat", "a\n\nb%c\\d\n", "the rest is its input"),
        ("cat%", "cat", None, "the command ends at `%`"),
        (r"echo a\\b \; c", r"echo a\b \; c", None, "as by Debian's cron"),
        ("job >& /dev/null", "job >& /dev/null", None, "need bash"),
        ("job &>log", "job &>log", None, "need bash"),
        ("job '&>' 2>&1 >&2 <&-", "job '&>' 2>&1 >&2 <&-", None, ""),
        ("root job", "root job", None, "check the number of columns"),
    ],
)
def test_command_is_split_and_unescaped(command, script, stdin, note, run_import):
    report = run_import(*USER, text=f"@daily {command}\n")
    task = report.jobs[0].task.command
    assert (task.script, task.stdin) == (script, stdin)
    assert note in report.details[0]
    assert report.results == ["changed" if note else "imported"]


def test_comment_directly_above_is_the_description(run_import):
    text = (
        "# Nightly\n#  backup ${env:A} ${secret:a}\n@daily a\n@daily b\n# far\n\n@daily c\n"
        "# old\n#0 2 * * * old\n@daily d\n# Edit this file\n# m h  dom mon dow command\n@daily e\n"
    )
    descriptions = [job.description for job in run_import(*USER, text=text).jobs]
    assert descriptions == ["Nightly backup ${env:A} ${secret:a}", "", "", "", ""]


def test_mailto_is_noted_last_and_only_for_entries_with_output(run_import):
    silent = ["a > /dev/null 2>&1", "cd /srv && a ';' 2>/dev/null >/dev/null", "(a; b) >/dev/null 2>&1 # c"]
    mailed = ["a >/dev/null", "a 2>&1 >/dev/null", "a; b >/dev/null 2>&1", "date +%F >/dev/null 2>&1"]
    report = run_import(*USER, text="MAILTO=ops\n" + "".join(f"@daily {line}\n" for line in silent + mailed))
    assert report.results == ["imported"] * 3 + ["changed"] * 4
    assert report.details[-1].endswith(
        "percent sign; output is stored, not mailed to ops: write e-mail addresses in MAILTO, and import again"
    )


def test_addresses_in_mailto_become_one_channel_for_output_and_failures(run_import):
    text = "MAILTO=ops@example.com, db@example.org\n@daily a\n@daily b\n@daily c >/dev/null 2>&1\n"
    report = run_import(*USER, text=text)
    (channel,) = [job for job in report.jobs if job.task.notice]
    assert (channel.task.notice.email, channel.pool) == (("db@example.org", "ops@example.com"), "default")
    notify = {
        job.task.command.script[0]: job.document().get("notify") for job in report.jobs if job.task.command
    }
    mailed = {"to": [channel.name], "on": ["failure", "output"]}
    assert notify == {"a": mailed, "b": mailed, "c": None}
    assert report.details[1].endswith("TOCSIN_MAIL_DOMAINS must allow example.com, example.org")


def test_command_in_the_user_column_is_noted(run_import):
    report = run_import(*SYSTEM, text="@daily echo hello\n@daily python3 a.py\n@daily backup a\n")
    assert ["looks like a command" in detail for detail in report.details] == [True, True, False]


def test_crlf_line_ends_are_reported(run_import):
    assert "has CRLF line ends" in run_import(*USER, text="@daily a\r\n").err


@pytest.mark.parametrize("output", ["table", "json"])
def test_second_import_names_only_the_leftovers_of_its_source(output, cli, tmp_path):
    jobs, sources = tmp_path / "jobs", tmp_path / "cron tabs"
    sources.mkdir()

    def named_files(path, *options):
        result = cli("import", *USER, str(jobs), "--from", str(path), "-o", output, *options)
        assert result.code == 0, result.err
        files = sorted(file.name.split("-")[1] for file in jobs.iterdir() if file.name in result.err)
        assert ("--set NAME" in result.err) == bool(files)
        return files

    (sources / "a").write_text("0 2 * * * edited\n@daily kept\n")
    (sources / "b").write_text("@daily removed\n")
    (tmp_path / "other").write_text("@daily other\n")
    assert named_files(sources) == []
    (jobs / "hand-written.tocsin.yaml").write_bytes(b"# caf\xe9\n")
    assert named_files(tmp_path / "other") == named_files(sources, "--pool", "db-2") == []
    old_files = set(jobs.iterdir())
    (sources / "a").write_text("30 3 * * * edited\n@daily kept\n")
    (sources / "b").unlink()
    assert named_files(sources / "a") == ["1.edited"]
    assert named_files(sources) == ["1.edited", "1.removed"]
    assert old_files < set(jobs.iterdir())


def test_variables_apply_to_the_lines_below(run_import):
    text = (
        "@daily first\n"
        'A = " b c "\nP=$HOME:/bin  \nMAILTO=""\nLOGNAME=other\nSHELL=/bin/bash\nRANDOM_DELAY=5\n@daily second &>log\n'
        "A='d'\nCRON_TZ=Asia/Tokyo\nPGPASSWORD=hunter2\nTOCSIN_JOB=x\nRANDOM_DELAY=90\nMAILTO=ops\n@daily third\n"
    )
    report = run_import(*USER, text=text)
    first, second, third = report.jobs
    assert report.results == ["imported", "changed", "changed"]
    assert report.details[1] == "P refers to a variable, which cron does not expand: write the value out"
    assert (first.task.command.env, second.task.command.shell) == ({}, "/bin/bash")
    assert second.task.command.env == {
        "A": " b c", "P": "$HOME:/bin", "MAILTO": "", "SHELL": "/bin/bash", "RANDOM_DELAY": "5",
    }  # fmt: skip
    assert [job.schedule.jitter.total_seconds() for job in report.jobs] == [0, 300, 3600]
    assert (second.schedule.time_zone, third.schedule.time_zone) == ("Europe/Berlin", "Asia/Tokyo")
    assert third.task.command.env["A"] == "d"
    for note in ("CRON_TZ", "PGPASSWORD looks like", "TOCSIN_JOB is left out", "shortened", "mailed to ops"):
        assert note in report.details[2]
    assert "hunter2" not in report.details[2]


@pytest.mark.parametrize(
    "text",
    [
        "${env:HOME} ${secret:db}",
        "$${env:A} $${secret:a b}",
        "${env:${env:A}} ${secret:${secret:a}}",
        "${env:",
    ],
)
def test_references_of_the_source_stay_text(text, run_import):
    task = run_import(*USER, text=f"A={text}\n@daily echo {text}%{text}\n").jobs[0].task.command
    texts = [fill_secrets(value, {}) for value in (task.env["A"], task.script, task.stdin)]
    assert texts == [text, f"echo {text}", f"{text}\n"]


@pytest.mark.parametrize(
    ("schedule", "cron", "result"),
    [
        ("*/60 * * * *", "0 * * * *", "imported"),
        ("0 */24 * * *", "0 0 * * *", "imported"),
        ("0 5 */100,1-7 * MON", "0 5 */100,1-7 * 1", "imported"),
        ("0 5 */40 * 1", "0 5 */40 * 1", "imported"),
        ("0 5 */40 * *", "0 5 1 * *", "imported"),
        ("5/15 * ? * *", "5-59/15 * * * *", "changed"),
        ("0 0 31 2 *", None, "changed"),
    ],
)
def test_schedule_is_rewritten_to_the_same_times(schedule, cron, result, run_import):
    report = run_import(*USER, text=f"{schedule} job\n")
    assert ((report.jobs[0].document()["schedule"] or {}).get("cron"), report.results) == (cron, [result])


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("61 * * * * root job", "`61` is outside 0-59"),
        ("0 0 L * * root job", "`L` is not a value"),
        ("0 0 * * 1#2 root job", "not a value, range or step"),
        ("0 0 * *", "neither five fields"),
        ("@dayly root job", "neither five fields"),
        ("0 0 * * * * job", "`*` is not a valid user name"),
        ("0 0 * * * root", "no command"),
    ],
)
def test_wrong_line_is_refused_and_noted_briefly_in_other_rows(line, reason, run_import):
    report = run_import(*SYSTEM, text=f"@daily root job\n{line}\n")
    assert (report.code, report.results) == (1, ["changed", "refused"])
    assert report.details[0] == "may never have run: see line 2"
    assert reason in report.details[1]
    assert "ignores a file" in report.details[1]


def test_files_that_cron_ignores_are_noted(run_import):
    for name in ("cron.d/a.old", "cron.d/a~"):
        assert "in the file name" in run_import(*SYSTEM, text="@daily root a\n", name=name).details[0]
    assert run_import(*SYSTEM, text="@daily root a\n", name="cron.d/A_b-1").results == ["imported"]
    assert "no final newline" in run_import(*SYSTEM, text="@daily root a").details[0]
    assert run_import(*SYSTEM, text="@reboot root a\n@daily root a\n").results == ["refused", "imported"]


def test_names_do_not_depend_on_the_line_number(run_import):
    name = run_import(*USER, text="@daily /bin/backup.sh\n").jobs[0].name
    jobs = run_import(*USER, text="@hourly /bin/backup.sh\n" + "@daily /bin/backup.sh\n" * 2).jobs
    assert name.startswith("db-1.backup-")
    assert run_import(*USER, text="@daily /bin/backup.sh  \n").jobs[0].name == name
    assert [job.name for job in jobs[1:]] == [name, f"{name}-2"]


@pytest.mark.parametrize(
    ("script", "program"),
    [
        ("sleep 303 & sleep 304", "sleep"),
        ("sleep $((RANDOM % 60)); cd /srv && TZ=UTC nice -n 19 ./backup.sh >log 2>&1", "backup"),
        ("[ $(($(date +%U) % 2)) -eq 0 ] && /opt/rotate", "rotate"),
        ("command -v debian-sa1 > /dev/null && debian-sa1 1 1", "debian-sa1"),
        ("if [ -x /bin/check ]; then /bin/check; fi", "check"),
        ("/usr/bin/flock -n /tmp/lock timeout 5m python3 -u /srv/sync.py", "sync"),
        ("sudo -u shop sh -c 'vacuumdb --all'", "vacuumdb"),
        ("su -s /bin/sh shop -c /bin/report", "report"),
        ("test -x /usr/sbin/anacron || { cd / && run-parts /etc/cron.daily; }", "run-parts"),
        ("> /var/log/app.log", "script"),
    ],
)
def test_job_is_named_after_the_main_program(script, program):
    assert program_of(script) == program


def test_unreadable_file_does_not_stop_the_others(run_import, tmp_path):
    directory = tmp_path / "cron.d"
    directory.mkdir()
    for name, content in {
        "a": b"# caf\xe9\n",
        "b": b"@daily root b\n",
        "c": b"ELF\0",
        ".hidden": b"x",
    }.items():
        (directory / name).write_bytes(content)
    report = run_import(*SYSTEM, "--from", str(directory), "--from", str(directory / "b"))
    assert report.results == ["refused", "imported", "refused"]
    assert "line 1 is not UTF-8" in report.details[0]


def test_start_is_a_time_in_the_zone_of_the_host(run_import):
    report = run_import(*USER, "--start", "2020-07-01T06:00", text="@daily job\n")
    assert report.jobs[0].schedule.start == datetime(2020, 7, 1, 4, tzinfo=UTC)
    assert report.err.count("--start is in the past") == 1
    report = run_import(*USER, "--start", "tomorrow 18:00", text="@daily job\n")
    assert timedelta(0) < report.jobs[0].schedule.start - datetime.now(UTC) < timedelta(days=2)
    assert "warning" not in report.err


def test_printed_policy_allows_the_jobs(run_import):
    report = run_import(*SYSTEM, text="@daily root a\n@daily no b\n")
    policy = OperatorPolicy.model_validate(yaml.safe_load(report.err.partition("\n")[2])).commands
    assert policy.violation("default", ["db-1"], "root", is_privileged=True) is None
    assert policy.violation("default", ["db-1"], "no", is_privileged=False) is None
    assert policy.violation("default", ["db-1"], "no", is_privileged=True) is not None


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("crontab", *HOST), "either --system or --user"),
        ((*USER, "--system"), "either --system or --user"),
        (("crontab", "--user", "", *HOST), "--user is empty"),
        (("crontab", "--system", "--pool", "db-1"), "needs --tz"),
        (("crontab",), "needs --tz, --pool, either --system or --user"),
        (("systemd", "--tz", "UTC"), "needs --pool"),
        ((*USER, "--tz", "Europe/Berln"), "Europe/Berlin"),
        ((*USER, "--pool", "DB"), "--pool 'DB' is not valid"),
        ((*USER, "--start", "soon"), "--start: `soon` is not a valid date"),
        ((*USER, "--linked"), "--linked is not an option"),
        (("beat", "-A", "shop"), "--from is not an option"),
        ((*USER, "--from", "/no/such/file"), "/no/such/file cannot be read"),
        (USER, "no entries in /dev/null"),
    ],
)
def test_wrong_option_writes_nothing(arguments, message, cli, tmp_path):
    result = cli("import", *arguments, "--from", "/dev/null", str(tmp_path / "jobs"))
    assert (result.code, result.out, message in result.err) == (2, "", True), result.err
    assert not (tmp_path / "jobs").exists()


@pytest.mark.slow
def test_random_lines_have_one_row_each_and_valid_files(run_import):
    generator = random.Random(54)
    fields = ["*"] * 30 + [
        "1",
        "5",
        "7",
        "*/2",
        "1-5",
        "*/99",
        "3/4",
        "?",
        "mon",
        "5-1",
        "1,",
        "*/0",
        "9" * 30,
        "٣",
    ]
    pieces = [
        *"%\\\"'$(){}#=;&|<>` \t*é\x0b\x85\u2028\x1b",
        "${env:",
        "${secret:",
        "root",
        "job",
        "{{ runId }}",
    ]

    def noise():
        return "".join(generator.choices(pieces, k=generator.randint(0, 12)))

    lines, entry_numbers = [], []
    for number in range(1, 601):
        if generator.random() < 0.1:
            lines.append(f"{generator.choice(['A', 'MAILTO', 'RANDOM_DELAY', 'a.b'])}={noise()}")
        else:
            schedule = " ".join(generator.choices(fields, k=generator.choice([5] * 8 + [4, 6])))
            lines.append(f"{schedule} {generator.choice(['root'] * 9 + [noise()])} {noise()}")
            entry_numbers.append(number)
    report = run_import(*SYSTEM, text="\n".join(lines) + "\n")
    assert [int(row["entry"].rpartition(":")[2]) for row in report.rows] == entry_numbers
    assert 100 < len(report.jobs) < 500
    for row, job in zip([row for row in report.rows if row["job"]], report.jobs, strict=True):
        line = lines[int(row["entry"].rpartition(":")[2]) - 1]
        if not {"%", "\\"} & set(line):
            assert line.endswith(fill_secrets(job.task.command.script, {}))
