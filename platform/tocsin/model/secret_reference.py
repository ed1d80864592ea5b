"""References to secrets in the texts of a job: `${secret:NAME}`. Pure.

The text is stored unchanged; a worker inserts the value when it executes an attempt. Double the dollar sign to write
it literally: `$${secret:x}` is sent as `${secret:x}`. Values are inserted into finished structures (a header, a text
inside a JSON document, an environment variable), never into text that is parsed afterwards.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from pydantic_core import PydanticCustomError

SECRET_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,62}[A-Za-z0-9])?")
NAME_FIX = (
    "use letters, digits, `.`, `_` and `-`, a letter or digit first and last, and at most 64 characters"
)
_REFERENCE = re.compile(r"(?<!\$)(\$++)\{secret:([^}]*)\}")
_WHOLE = re.compile(r"\$\{secret:([^}]*)\}")


def check_references(value: Any, at: str | None = None) -> None:
    """Raise PydanticCustomError for a reference with an invalid name; `at` is the field inside the value."""
    for name, _ in references(value):
        if not SECRET_NAME.fullmatch(name):
            raise _error("secret_name", f"{name[:80]!r} is not a valid secret name", NAME_FIX, at)


def refuse_references(value: Any, subject: str, fix: str, at: str | None = None) -> None:
    """Raise PydanticCustomError for a reference in a text that cannot contain secrets; `subject` describes it."""
    for name, _ in references(value):
        raise _error("secret_place", f"{subject} cannot contain secrets such as {name[:80]!r}", fix, at)


def references(value: Any, pointer: str = "") -> Iterator[tuple[str, str]]:
    """Yield the secret names in the texts of a JSON document, each with the pointer of its text."""
    if not mentions(value):
        return
    if isinstance(value, str):
        yield from ((name, pointer) for name in _names(value))
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from references(item, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')[:80]}")
    elif isinstance(value, (list, tuple)):
        for index, item in enumerate(value):
            yield from references(item, f"{pointer}/{index}")


def mentions(value: Any) -> bool:
    """Return whether a JSON document may contain a reference; optimized, because it is called for every run."""
    if isinstance(value, str):
        return "{secret:" in value
    if isinstance(value, dict):
        value = value.values()
    elif not isinstance(value, (list, tuple)):
        return False
    for item in value:  # noqa: SIM110  (a generator takes twice as long)
        if mentions(item):
            return True
    return False


def texts_with_braces(value: Any) -> list[str]:
    """Return the texts of a JSON document that may contain a reference or a template variable."""
    texts = []
    pending = [value]
    for item in pending:
        if isinstance(item, str):
            if "{" in item:
                texts.append(item)
        elif isinstance(item, dict):
            pending += item.values()
        elif isinstance(item, (list, tuple)):
            pending += item
    return texts


def secret_names(value: Any) -> frozenset[str]:
    """Return the names that `references` yields, several times faster."""
    return frozenset(
        [name for text in texts_with_braces(value) if "{secret:" in text for name in _names(text)]
    )


def fill_secrets(text: str, values: Mapping[str, str], encode: Callable[[str], str] = str) -> str:
    """Insert the values into the text, encoded by `written`. Raises KeyError for a name without a value."""
    if "{secret:" not in text:
        return text

    def replace(match: re.Match[str]) -> str:
        dollars = len(match[1])
        kept = "$" * (dollars // 2)
        return kept + (encode(values[match[2]]) if dollars % 2 else match[0][dollars:])

    end = _search_end(text)
    return _REFERENCE.sub(replace, text[:end]) + text[end:]


def name_in(text: str) -> str | None:
    """Return the secret's name when the text is a single reference."""
    match = _WHOLE.fullmatch(text)
    return match[1] if match else None


def _names(text: str) -> list[str]:
    return [match[2] for match in _REFERENCE.finditer(text, 0, _search_end(text)) if len(match[1]) % 2]


def _search_end(text: str) -> int:
    """Return the position after the last `}`: beyond it, each unclosed reference would be read to the end."""
    return text.rfind("}") + 1


def _error(code: str, detail: str, fix: str, at: str | None) -> PydanticCustomError:
    kind: Any = code  # pydantic wants a literal
    context = {"detail": detail, "fix": fix}
    return PydanticCustomError(kind, "{detail}", context if at is None else {**context, "at": at})
