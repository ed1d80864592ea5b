"""Guess of the program that a shell command line is about, for the name of its job. Pure."""

from __future__ import annotations

import re
from pathlib import PurePosixPath

from tocsin_cli.importing.conversion import name_part

_TOKEN = re.compile(r"""[0-9&]?[<>]+&?\s*[^\s;&|()]*|[;&|()]|(?:`[^`]*`|"[^"]*"|'[^']*'|[^\s;&|()<>])+""")
_SUBSTITUTION = re.compile(r"\$\((?:[^()]|\((?:[^()]|\([^()]*+\))*+\))*+\)")  # up to three levels deep
# Commands that only prepare or guard the real one.
_PREPARATIONS = frozenset({
    ".", "[", "[[", "cd", "chmod", "command", "export", "for", "mkdir", "pushd", "set", "sleep", "source", "test",
    "trap", "umask",
})  # fmt: skip
# Words that are followed by the real program: keywords, wrappers and interpreters.
_PREFIX = re.compile(
    r"if|then|else|fi|do|done|while|[!{}]|chronic|env|exec|flock|ionice|nice|nohup|runuser|su|sudo|time|timeout"
    r"|(ba|da|z)?sh|node|perl|ruby|(php|python)[0-9.]*"
)
_ARGUMENT = re.compile(r"-.*|[0-9.]+[smhd]?|\w+=.*", re.DOTALL)  # option, number or variable


def program_of(script: str) -> str:
    """Return the name of the main program: `backup` for `cd /srv && nice ./backup.sh`."""
    commands: list[list[str]] = [[]]
    for token in _TOKEN.findall(_SUBSTITUTION.sub("_", script)):
        if token.startswith("#"):
            break
        if token in ";&|()":
            commands.append([])
        elif not re.match("[0-9&]?[<>]", token):
            commands[-1] += [token] if _ARGUMENT.fullmatch(token) else token.strip("\"'").split()[:1]
    programs = [program for arguments in commands if (program := _program(arguments))]
    main_programs = [program for program in programs if program not in _PREPARATIONS]
    names = (name_part(PurePosixPath(program).stem) for program in (*main_programs, *programs))
    return next(filter(None, names), "script")


def _program(arguments: list[str]) -> str | None:
    """Return the program of a simple command."""
    previous = ""
    awaits_operand = False
    for word in arguments:
        name = word.rpartition("/")[2]
        is_option = _ARGUMENT.fullmatch(word) or (previous == "-u" and {"sudo", "runuser"} & set(arguments))
        if not is_option and not _PREFIX.fullmatch(name):
            if not awaits_operand:
                return name
            awaits_operand = False
        awaits_operand |= name in ("flock", "su")  # the lock file, or the user
        previous = word
    return None
