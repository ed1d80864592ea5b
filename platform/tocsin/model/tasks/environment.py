"""Environment variables that a task sets for its program."""

from __future__ import annotations

import re
from typing import Any

from pydantic_core import PydanticCustomError

from tocsin.model.secret_reference import check_references

VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
RESERVED = "TOCSIN_"  # the beginning of the variables that the runner sets


def check_variables(env: dict[str, str], kind: str) -> dict[str, str]:
    """Return the variables. Raises PydanticCustomError, with a code that begins with the kind of the task."""
    code: Any  # pydantic wants a literal
    for name, value in env.items():
        if not VARIABLE.fullmatch(name):
            code = f"{kind}_env"
            fix = "use letters, digits and `_`"
            raise PydanticCustomError(
                code, "{name} is not a valid variable name", {"name": name[:80], "fix": fix}
            )
        if name.startswith(RESERVED):
            code = f"{kind}_env_reserved"
            raise PydanticCustomError(
                code, "{name} is set by tocsin", {"name": name, "fix": f"remove {name}"}
            )
        check_references(value, at=name)
    return env
