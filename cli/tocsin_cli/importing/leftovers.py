"""Job files that an earlier import of the same source wrote. The first line of a file records its source."""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection, Sequence
from pathlib import Path
from urllib.parse import quote, unquote

from tocsin_cli.importing.conversion import Options
from tocsin_cli.views.counts import counted

_SUFFIX = ".tocsin.yaml"
_MAX_HEADER = 16_384  # characters


def source_header(scheduler: str, path: str, options: Options) -> str:
    """Return the comment that begins a job file."""
    return f"{_header_prefix(scheduler, options)}{quote(os.fsencode(os.path.normpath(path)))}\n"


def _header_prefix(scheduler: str, options: Options) -> str:
    # Equal paths are different sources on another host, or for another user or namespace.
    flags = {"--pool": options.pool, "--user": options.user, "--namespace": options.namespace}
    arguments = " ".join(f"{flag} {value}" for flag, value in flags.items() if value)
    return f"# Written by tocsin import {scheduler} {arguments} --from "


def leftover_warning(
    directory: Path, job_names: Collection[str], scheduler: str, paths: Sequence[str], options: Options
) -> str:
    """Return a warning about the files from `paths` that are not among `job_names`, or an empty text."""
    prefix = _header_prefix(scheduler, options)
    # CronJobs and timers are usually piped in one by one, so their stdin is not the same source each time.
    sources = {os.path.abspath(path) for path in paths if path != "-" or scheduler == "crontab"}
    leftovers = []
    for file in sorted(directory.glob(f"*{_SUFFIX}")):
        if file.name.removesuffix(_SUFFIX) in job_names or not (header := _first_line(file)).startswith(
            prefix
        ):
            continue
        path = unquote(header.removeprefix(prefix), errors="surrogateescape")
        source = os.path.abspath(path)
        if source in sources or (path != "-" and os.path.dirname(source) in sources):
            leftovers.append(f"  {shlex.quote(str(file))}\n")
    if not leftovers:
        return ""
    return (
        f"warning: this import no longer writes {counted(len(leftovers), 'job file')} from the same source:\n"
        f"{''.join(leftovers)}"
        "The old jobs keep running, so an edited entry runs twice. Unless its entry was refused, delete each file,\n"
        f"then delete the jobs: tocsin apply {shlex.quote(str(directory))} --set NAME\n"
        "If the jobs are not in a set yet, also run that command before you delete the files."
    )


def _first_line(file: Path) -> str:
    if not file.is_file():
        return ""
    try:
        with file.open(encoding="utf-8-sig", errors="replace") as stream:
            return stream.readline(_MAX_HEADER).rstrip()
    except OSError:  # reported by `apply`
        return ""
