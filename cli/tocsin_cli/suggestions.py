"""Suggestions for unknown commands and options. No suggestion is better than a misleading one."""

from __future__ import annotations

from collections.abc import Collection

from tocsin_cli.failures import Failure, usage

_MIN_SIMILARITY = 0.75
# Names from job fields or from other programs that users may try, with the options to use instead.
_OPTIONS = {
    "--schedule": "--cron, --every or --at",
    "--interval": "--every",
    "--timezone": "--tz",
    "--time-zone": "--tz",
    "--zone": "--tz",
    "--retries": "--max-attempts",
    "--data": "--body or --json",
    "--concurrency": "--overlap",
    "--force": "--yes",
    "--json": "-o json",
    "--yaml": "-o yaml",
    "--format": "-o FORMAT",
    "--task": "--celery",
    "--state": "--status",
    "--until": "--to",
    "--namespace": "--team",
}
_SYNONYMS = {
    "ls": "list",
    "rm": "delete",
    "remove": "delete",
    "show": "get",
    "describe": "get",
    "view": "get",
    "add": "create",
    "update": "edit",
    "trigger": "run",
    "stop": "cancel",
    "rerun": "retry",
    "console": "ui",
}
_ROOT_COMMANDS = {
    "version": "--version",
    "list": "job list",
    "ls": "job list",
    "create": "job create",
    "get": "job get",
    "logs": "run logs RUN",
    "retry": "failure retry RUN",
    "completion": "--install-completion",
}


def similar(word: str, names: Collection[str]) -> str:
    """Return the name that a word is probably a typing error for; empty if there is none."""
    import difflib

    by_letters = {name.lstrip("-"): name for name in names}  # shared dashes would count as similarity
    matches = difflib.get_close_matches(word.lstrip("-"), by_letters, n=1, cutoff=_MIN_SIMILARITY)
    return by_letters[matches[0]] if matches else ""


def option_for(option: str, options: Collection[str]) -> str:
    """Return the option of a command that probably replaces an unknown one; empty if there is none."""
    if (replacement := _OPTIONS.get(option)) and replacement.split()[0].strip(",") in options:
        return replacement
    return similar(option, [name for name in options if name.startswith("--")])


def unknown_command(group: str, word: str, commands: Collection[str]) -> Failure:
    """Return the error for a word that is not a command of a group, such as `tocsin job`."""
    synonym = _SYNONYMS.get(word, "")
    command = synonym if synonym in commands else similar(word, commands)
    if group == "tocsin":
        command = _ROOT_COMMANDS.get(word, command)
    if command:
        fix = f"write {group} {command}"
    elif group == "tocsin run":
        fix = f"to run a job, write tocsin job run {word}; otherwise read tocsin run --help"
    else:
        fix = f"read {group} --help"
    return usage(f"unknown command {word!r} for `{group}`", fix)
