"""Input of the importers: checked options, and the files of `--from`."""

from __future__ import annotations

import os
import re
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

from tocsin import clock
from tocsin.errors import ScheduleError
from tocsin.model.imported_entry import ImportedEntry
from tocsin.model.job import DEFAULT_POOL, POOL_PATTERN
from tocsin.model.tasks.command_task import USER_PATTERN
from tocsin.schedules.typed_times import bounds_of, parse_time
from tocsin.schedules.values import instant_text
from tocsin.schedules.zones import zone_named
from tocsin.yaml_strict import YamlError, decode
from tocsin_cli.failures import note, usage
from tocsin_cli.importing.conversion import EntryError, Options, refused
from tocsin_cli.importing.cronjob import from_cronjobs
from tocsin_cli.importing.crontab import from_crontab
from tocsin_cli.importing.systemd import from_timers

_STDIN = "-"
_MAX_BYTES = 32_000_000  # per file
# The importer of each scheduler, and the endings of its files in a directory.
_IMPORTERS = {
    "crontab": (from_crontab, ("",)),
    "cronjob": (from_cronjobs, (".yaml", ".yml", ".json")),
    "systemd": (from_timers, (".timer",)),
}


def checked_options(
    zone: str | None,
    pool: str | None,
    start: str | None,
    *,
    user: str | None,
    namespace: str | None,
    is_linked: bool,
) -> Options:
    """Return the options. Raises Failure (2), so that a wrong one is reported once and not for each entry."""
    for flag, value, pattern, fix in (
        ("--user", user, USER_PATTERN, 'pass a login name, such as --user "$(id -un)"'),
        (
            "--pool",
            pool,
            POOL_PATTERN,
            "use up to 32 lower-case letters, digits and `-`, with a letter first",
        ),
        (
            "--namespace",
            namespace,
            "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?",
            "use lower-case letters, digits and `-`",
        ),
    ):
        if value is not None and not re.fullmatch(pattern, value):
            raise usage(f"{flag} {value[:80]!r} is not valid" if value else f"{flag} is empty", fix)
    now = clock.now()
    zone = "UTC" if zone is None else zone
    try:
        zone_named(zone)
        first = None if start is None else bounds_of(parse_time(start), zone, now)[0]
    except ScheduleError as error:
        raise usage(f"{'--start' if error.field == 'time' else '--tz'}: {error.detail}", error.fix) from None
    if first and first < now:
        note(
            f"warning: --start is in the past ({instant_text(first)}), so the jobs run as soon as they are applied"
        )
    pool = pool or DEFAULT_POOL
    return Options(
        now=now, zone=zone, pool=pool, start=first, user=user, namespace=namespace, is_linked=is_linked
    )


def import_files(scheduler: str, paths: Sequence[str], options: Options) -> list[tuple[str, ImportedEntry]]:
    """Return each row with its file. Raises Failure (2) if a path is missing, or if there are no entries."""
    importer, endings = _IMPORTERS[scheduler]
    rows: list[ImportedEntry] = []
    row_paths: list[str] = []
    channels: set[str] = set()
    for path in _files(paths, endings):
        try:
            # Drop-ins override the settings of a timer.
            drop_ins = sorted(Path(f"{path}.d").glob("*.conf")) if path.endswith(".timer") else []
            text = "\n".join(_read(str(file), scheduler) for file in (path, *drop_ins))
        except EntryError as error:
            rows.append(refused(path, error))
        else:
            for row in importer(path, text, options):
                if not (row.job and row.job.task.notice):
                    rows.append(row)
                elif row.job.name not in channels:  # entries share their channel
                    channels.add(row.job.name)
                    rows.append(row)
        row_paths += [path] * (len(rows) - len(row_paths))
    if not rows:
        names = ", ".join("stdin" if path == _STDIN else path for path in paths)
        raise usage(f"no entries in {names}", "check --from, or the command that writes the input")
    return list(
        zip(row_paths, _with_unique_names(rows, keeps_duplicates=scheduler == "crontab"), strict=True)
    )


def _files(paths: Sequence[str], endings: tuple[str, ...]) -> list[str]:
    """Return each file once, with its path as given. Directories are read without subdirectories, as cron does."""
    files: dict[tuple[str, str], str] = {}
    for path in paths:
        try:
            if path == _STDIN or not os.path.isdir(path):
                members = [path]
                if path != _STDIN:
                    os.stat(path)
            else:
                names = sorted(name for name in os.listdir(path) if name.endswith(endings) and name[0] != ".")
                members = [file for name in names if os.path.isfile(file := os.path.join(path, name))]
        except OSError as error:
            raise usage(
                f"{path} cannot be read: {error.strerror}", "pass a readable file or directory"
            ) from None
        for file in members:  # the instances of a timer are links to one file, so the name counts as well
            files.setdefault((os.path.realpath(file), os.path.basename(file)), file)
    return list(files.values())


def _read(path: str, scheduler: str) -> str:
    """Return the text of a file. Raises EntryError."""
    try:
        with nullcontext(sys.stdin.buffer) if path == _STDIN else open(path, "rb") as stream:
            content = stream.read(_MAX_BYTES + 1)
        if len(content) > _MAX_BYTES:
            raise EntryError(f"the file has more than {_MAX_BYTES:,} bytes: split it")
        text = decode(content, path)
    except OSError as error:
        raise EntryError(f"the file cannot be read: {error.strerror}") from None
    except YamlError as error:
        raise EntryError(f"line {error.place.line} {error.problem}; {error.fix}") from None
    if "\0" in text:
        raise EntryError("this is not a text file: it contains a NUL byte")
    if scheduler == "crontab" and b"\r\n" in content:
        note(
            f"warning: {path} has CRLF line ends, so its entries may have failed under cron; the jobs have no CR"
        )
    return text


def _with_unique_names(rows: Sequence[ImportedEntry], *, keeps_duplicates: bool) -> Iterator[ImportedEntry]:
    """Yield the rows. Equal lines of a crontab all run, and get numbers; other duplicates are refused."""
    counts: Counter[str] = Counter()
    for row in rows:
        if row.job is None:
            yield row
            continue
        name = row.job.name
        counts[name] += 1
        if counts[name] == 1:
            yield row
        elif keeps_duplicates:
            yield replace(row, job=row.job.model_copy(update={"name": f"{name}-{counts[name]}"}))
        else:
            yield refused(
                row.entry, f"an earlier entry already became the job {name}: import only one of them"
            )
