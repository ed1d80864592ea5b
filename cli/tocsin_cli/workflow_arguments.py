"""Parsing and encoding of workflow arguments on the command line."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING, Any

from tocsin_cli.failures import usage
from tocsin_cli.lost_values import last_values, warn_about_json

if TYPE_CHECKING:
    from tocsin.workflows.codec import Values


def add_working_directory() -> None:
    """Make the modules of the working directory importable."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())


def codec() -> Values:
    """Return the codec of TOCSIN_WORKFLOW_CODEC, which may be in the working directory."""
    from tocsin.client import payloads

    add_working_directory()
    return payloads.codec()


def with_tracebacks(run: dict[str, Any]) -> dict[str, Any]:
    """Return a run with decrypted tracebacks, if a codec is configured."""
    from tocsin.client import payloads

    add_working_directory()
    return payloads.with_tracebacks(run)


def decrypt(value: Any) -> Any:
    """Return a result or an answer. Raises Failure (2) if it is encrypted and cannot be decrypted."""
    from tocsin.client import payloads
    from tocsin.workflows.errors import CodecError

    add_working_directory()
    try:
        return payloads.decrypted(value)
    except CodecError as error:
        problem, _, fix = str(error).rpartition(": ")
        raise usage(problem, fix) from None


def values(texts: list[str] | None) -> list[Any]:
    """Return the arguments in the form sent to the API: JSON or text, encoded if a codec is configured."""
    parsed = [value_of(text) for text in texts or ()]
    try:
        json.dumps(parsed, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise usage(
            "an argument contains half of a surrogate pair", "write the whole character instead of \\ud8…"
        ) from None
    return [codec().seal(value) for value in parsed]


def value_of(text: str) -> Any:
    """Return the value of an argument.

    Whether an argument such as `1.10` or `true` is text, or a `Decimal` with all its digits, depends on
    the type of the function's parameter, which only
    the worker knows. Such arguments are sent as typed. This is not necessary for numbers that JSON preserves exactly.
    """
    from tocsin.workflows.values.data import TYPED

    fractions: list[str] = []
    try:
        json.loads(text, parse_float=fractions.append)
        value = json.loads(text)
        json.dumps(value, allow_nan=False)
        warn_about_json(text, keeps_digits=True)
    except ValueError, RecursionError:  # also for NaN and 1E400, which are not valid JSON
        return text
    is_scalar = not isinstance(value, str | list | dict)
    is_ambiguous = (
        str(value) != text if is_scalar else any(repr(float(number)) != number for number in fractions)
    )
    return {TYPED: text} if is_ambiguous else value


def context_of(texts: list[str]) -> dict[str, str]:
    """Return the context that the values of `--context` describe."""
    for text in texts:
        if "=" not in text:
            raise usage(f"--context {text} has no value", "write KEY=VALUE, such as --context tenant=7")
    return last_values((text.partition("=")[::2] for text in texts), "--context")


def message(name: str, texts: list[str] | None) -> dict[str, Any]:
    """Return the body of a signal, a query or an update."""
    return {"name": name, "args": values(texts)}


def first_messages(**messages: tuple[str | None, list[str] | None]) -> dict[str, Any]:
    """Return the signal and the update to send with a start, each passed as name and arguments."""
    body: dict[str, Any] = {}
    for kind, (name, texts) in messages.items():
        if texts and name is None:
            raise usage(f"--{kind}-arg requires --{kind}", f"add --{kind} NAME")
        if name is not None:
            body[kind] = message(name, texts)
    return body
