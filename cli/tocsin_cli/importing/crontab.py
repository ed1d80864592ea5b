"""Conversion of a crontab to `command` jobs, by the rules of Debian's cron. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

from tocsin.errors import InvalidError
from tocsin.model.imported_entry import ImportedEntry, Result
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.tasks.command_task import USER_PATTERN
from tocsin.model.tasks.environment import RESERVED, VARIABLE
from tocsin_cli.importing.conversion import MAX_TIMEOUT, EntryError, Options, converted, jitter_of, refused
from tocsin_cli.importing.expressions import rewrite
from tocsin_cli.importing.programs import program_of

_ASSIGNMENT = re.compile(r"""("[^"=]*"|'[^'=]*'|[^\s=]+)[ \t]*=(.*)""")
_SCRIPT = re.compile(r"(?:\\.?|[^\\%])*+")  # the text before the first unescaped `%`
_PASSWORD_NAME = re.compile(r"PASS(WORD|WD|PHRASE)?$|_PWD$|SECRET|TOKEN$|(API|ACCESS|PRIVATE)_?KEY$", re.I)
_PASSWORD_IN_URL = re.compile(r"://[^/:@\s]*:[^/@\s]+@")
_BASH_REDIRECTION = re.compile(r"&>|>&[ \t]*[^\s0-9$-]")
_QUOTED = re.compile(r"""'[^']*'|"[^"]*\"""")
_CRON_D_NAME = re.compile(r"[A-Za-z0-9_-]+")
_VARIABLE_REFERENCE = re.compile(r"\$\{?[A-Za-z_]")
# Comments that describe no entry: disabled entries and variables, and column headings.
_NOT_A_DESCRIPTION = re.compile(r"([0-9*][^ ]* ){2}[0-9*?]|@[a-z]+ |\w+ ?=|m h dom ")
_COMMAND_NAME = re.compile(
    r"cat|cd|curl|date|docker|echo|env|exec|find|flock|nice|rm|rsync|sleep|sudo|tar|test|timeout|touch|wget"
    r"|(ba|da|z)?sh|perl|ruby|(php|python)[0-9.]*|.*\.(sh|py)"
)
# One command or group, after commands that print nothing, with both streams sent to /dev/null.
_DISCARDED_OUTPUT = re.compile(
    r"(?:(?:cd|test|sleep|\[) [^;&|]*+(?:&&|\|\||;) ?)*+(?:\([^()]*+\) ?|\{[^{}]*+\} ?|[^;&|]*?)"
    r"(?:>>? ?/dev/null 2>(?:&1|>? ?/dev/null)|2>>? ?/dev/null 1?>(?:&2|>? ?/dev/null)"
    r"|(?:&>>?|>&) ?/dev/null)(?: #.*)?"
)
_NEVER_RAN = "may never have run"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Line:
    """Valid entry, with the variables that are set above it. `cron` is None if it never fires."""

    schedule: str
    cron: str | None
    user: str
    command: str
    variables: Mapping[str, str]
    description: str


def from_crontab(path: str, text: str, options: Options) -> Iterator[ImportedEntry]:
    """Yield one row for each line that is not empty, a comment or a variable, and one for its channel."""
    lines = dict(_parse(text, options.user))
    wrong_numbers = [number for number, line in lines.items() if isinstance(line, EntryError)]
    file_notes = [f"{_NEVER_RAN}: see line {number}" for number in wrong_numbers[:1]]
    if PurePath(path).parent.name == "cron.d" and not _CRON_D_NAME.fullmatch(PurePath(path).name):
        file_notes = [f"{_NEVER_RAN}: dot or other special character in the file name"]
    elif text.rpartition("\n")[2].strip()[:1] not in ("", "#"):
        file_notes = file_notes or [f"{_NEVER_RAN}: no final newline"]
    for number, line in lines.items():
        entry = f"{path}:{number}"
        if line is None:
            yield refused(entry, "@reboot is not a schedule: leave it in cron")
        elif isinstance(line, EntryError):
            is_cause = number == wrong_numbers[0] and len(lines) > len(wrong_numbers)
            yield refused(entry, f"{line}" + ". Debian's cron ignores a file with such a line" * is_cause)
        else:
            notes = list(file_notes)
            document = _document(line, options, notes)
            channel = _channel(line, document["task"]["command"]["script"], options, notes)
            document |= {"notify": {"to": channel.name, "on": ["failure", "output"]}} if channel else {}
            yield (row := converted(entry, document, notes, options))
            if channel and row.job:
                yield _channel_row(entry, channel)


def _parse(text: str, user: str | None) -> Iterator[tuple[int, _Line | EntryError | None]]:
    """Yield the entries with their line numbers; None is `@reboot`."""
    variables: dict[str, str] = {}
    comments: list[str] = []
    for number, raw_line in enumerate(text.split("\n"), start=1):
        line = raw_line.lstrip(" \t")
        if line.startswith("#"):
            comments.append(" ".join(line.lstrip("#").split()))
            if _NOT_A_DESCRIPTION.match(comments[-1]):
                comments = []
            continue
        description = " ".join(filter(None, comments))[:2000]
        comments = []
        if not line.strip():
            continue
        if assignment := _ASSIGNMENT.fullmatch(line):
            # Debian's cron removes trailing blanks even inside quotes.
            value = _unquoted(assignment[2].strip(" \t")).rstrip(" \t")
            variables = {**variables, _unquoted(assignment[1]): value}
        elif line.split()[0] == "@reboot":
            yield number, None
        else:
            try:
                yield number, _parse_entry(line, user, variables, description)
            except EntryError as error:
                yield number, error


def _unquoted(text: str) -> str:
    return text[1:-1] if _QUOTED.fullmatch(text) else text


def _parse_entry(line: str, user: str | None, variables: Mapping[str, str], description: str) -> _Line:
    field_count = 1 if line.startswith("@") else 5
    column_count = field_count + (user is None)
    columns = re.split("[ \t]+", line, maxsplit=column_count)
    schedule = " ".join(columns[:field_count])
    cron = rewrite(schedule)
    columns += ["", ""]
    user = user or columns[field_count]
    if user and not re.fullmatch(USER_PATTERN, user):
        fix = "a schedule has five fields" if user == "*" else "add the user, or import the file with --user"
        raise EntryError(f"`{user[:40]}` is not a valid user name: {fix}")
    if not (command := columns[column_count]):
        raise EntryError("the line has no command")
    return _Line(
        schedule=schedule, cron=cron, user=user, command=command, variables=variables, description=description
    )


def _document(line: _Line, options: Options, notes: list[str]) -> dict[str, Any]:
    """Return the job of an entry, and add the differences to `notes`."""
    if options.user is None and _COMMAND_NAME.fullmatch(line.user):
        notes.append(
            f"the user `{line.user}` looks like a command: add the user, or import the file with --user"
        )
    task = _task(line, notes)
    schedule = _schedule(line, options.zone, notes) if line.cron else None
    digest = hashlib.sha256(f"{line.user}\n{line.schedule}\n{line.command.rstrip()}".encode()).hexdigest()
    return {
        "name": f"{options.pool}.{program_of(task['script'])}-{digest[:6]}",
        "description": line.description,
        "schedule": schedule,
        "task": {"command": task},
        "timeoutSec": MAX_TIMEOUT,
        "retryPolicy": {"maxAttempts": 1},
        "catchUp": "none",
    }


def _channel(line: _Line, script: str, options: Options, notes: list[str]) -> JobDocument | None:
    """Return the channel that mails the output of an entry to MAILTO, if cron would mail any."""
    recipients = line.variables.get("MAILTO")
    if not recipients or _DISCARDED_OUTPUT.fullmatch(" ".join(_QUOTED.sub("''", script).split())):
        return None
    addresses = sorted(set(recipients.replace(",", " ").split()))
    digest = hashlib.sha256(" ".join(addresses).encode()).hexdigest()
    try:
        return parse_job(
            {"name": f"{options.pool}.mail-{digest[:6]}", "task": {"notice": {"email": addresses}}}
        )
    except InvalidError:  # a local user
        notes.append(
            f"output is stored, not mailed to {recipients}: write e-mail addresses in MAILTO, and import again"
        )
        return None


def _channel_row(entry: str, channel: JobDocument) -> ImportedEntry:
    domains = ", ".join(channel.task.notice.domains if channel.task.notice else ())
    detail = f"channel for MAILTO, which mails output and failures: TOCSIN_MAIL_DOMAINS must allow {domains}"
    return ImportedEntry(entry=entry, result=Result.CHANGED, detail=detail, job=channel)


def _schedule(line: _Line, host_zone: str, notes: list[str]) -> dict[str, Any]:
    zone = line.variables.get("CRON_TZ") or host_zone
    if zone != host_zone:
        notes.append(f"runs in CRON_TZ={zone}, which Debian's cron ignores")
    if re.search(r"\?|(^|[ ,])\w+/", line.schedule):
        notes.append(f"the schedule is read as `{line.cron}`; Debian's cron rejects the original")
    minutes = line.variables.get("RANDOM_DELAY", "")
    delay = int(minutes) * 60 if re.fullmatch("[0-9]{1,6}", minutes) else 0
    return {"cron": line.cron, "timeZone": zone, **jitter_of(delay, "RANDOM_DELAY", notes)}


def _task(line: _Line, notes: list[str]) -> dict[str, Any]:
    raw_script = _SCRIPT.findall(line.command)[0]
    script = re.sub(r"\\([\\%])", r"\1", raw_script)
    shell = line.variables.get("SHELL", "/bin/sh")
    task = {"script": script, "shell": shell, "user": line.user, "env": _environment(line.variables, notes)}
    if raw_input := line.command[len(raw_script) + 1 :]:
        stdin = re.sub(r"\\%|%", lambda match: "\n" if match[0] == "%" else "%", raw_input)
        task["stdin"] = stdin.removesuffix("\n") + "\n"
    if raw_script != line.command:
        notes.append(
            r"the command ends at `%` and the rest is its input, as under cron: write \% for a percent sign"
        )
    if "\\\\" in raw_script:
        notes.append(r"`\\` is read as `\`, as by Debian's cron; other crons keep both")
    if shell == "/bin/sh" and _BASH_REDIRECTION.search(_QUOTED.sub("''", script)):
        notes.append("`>&` and `&>` need bash, and /bin/sh may be dash: write `>FILE 2>&1`")
    if script.startswith(("root ", "root\t", "* ")):
        notes.append(f"the command begins with `{script.split()[0]}`: check the number of columns")
    return task


def _environment(variables: Mapping[str, str], notes: list[str]) -> dict[str, str]:
    environment = {}
    for name, value in variables.items():
        if not VARIABLE.fullmatch(name) or name.startswith(RESERVED):
            notes.append(f"the variable {name[:40]} is left out, since jobs cannot set it")
        elif name != "LOGNAME":  # cron overwrites it
            environment[name] = value
            if value and (_PASSWORD_NAME.search(name) or _PASSWORD_IN_URL.search(value)):
                notes.append(f"{name} looks like a password: replace its value with ${{secret:NAME}}")
            elif _VARIABLE_REFERENCE.search(value):
                notes.append(f"{name} refers to a variable, which cron does not expand: write the value out")
    return environment
