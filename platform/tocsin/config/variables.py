"""Values of tocsin's environment variables: given directly, or in the file that `<variable>_FILE` names.

A file's content is not copied into the environment, where child processes would inherit a secret.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextvars import ContextVar
from pathlib import Path
from types import MappingProxyType

from tocsin.errors import InvalidError, Problem

MAX_FILE_CHARACTERS = 1_048_576
# Arguments of the `tocsin.Worker` whose code runs, by the names of the variables that they replace.
overrides: ContextVar[Mapping[str, str]] = ContextVar("tocsin_variables", default=MappingProxyType({}))


def environment() -> dict[str, str]:
    """Return the environment for a process that executes the team's code."""
    replaced = {f"{name}_FILE" for name in overrides.get()}
    return {name: value for name, value in os.environ.items() if name not in replaced} | {**overrides.get()}


def read_variable(name: str) -> str | None:
    """Return the value of a variable or of its file; None if neither is set. Raises InvalidError."""
    if name in overrides.get():
        return overrides.get()[name]
    content = read_variable_file(name)
    return os.environ.get(name) if content is None else content


def read_variable_file(name: str) -> str | None:
    """Return the text of the file `<name>_FILE` without final line breaks; None if unset. Raises InvalidError."""
    path = os.environ.get(f"{name}_FILE")
    if not path:
        return None
    if os.environ.get(name):
        raise _invalid(name, f"{name} is set as well", f"remove {name} or {name}_FILE")
    # The path is not shown, because a secret may have been set in its place.
    fix = f"set {name}_FILE to the path of a text file that this user can read"
    try:
        with Path(path).open(encoding="utf-8-sig") as file:
            content = file.read(MAX_FILE_CHARACTERS + 1)
    except OSError as error:
        raise _invalid(name, f"the file cannot be read: {error.strerror}", fix) from None
    except UnicodeDecodeError:
        raise _invalid(name, "the file is not UTF-8 text", fix) from None
    if len(content) > MAX_FILE_CHARACTERS or "\0" in content:
        raise _invalid(name, "the file is binary or larger than 1 MiB", fix)
    return content.rstrip("\n")


def export_variable_files(*names: str) -> None:
    """Replace `<name>_FILE` with the variable itself, for values that are not secret. Raises InvalidError."""
    for name in names:
        if (content := read_variable_file(name)) is not None:
            os.environ[name] = content
            del os.environ[f"{name}_FILE"]


def _invalid(name: str, detail: str, fix: str) -> InvalidError:
    return InvalidError([Problem(pointer=f"{name}_FILE", code="setting", detail=detail, fix=fix)])
