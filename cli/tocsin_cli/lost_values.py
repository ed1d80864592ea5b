"""Warnings about values on the command line that do not arrive as they are typed."""

from __future__ import annotations

from collections.abc import Iterable

from tocsin_cli.failures import note


def last_values(pairs: Iterable[tuple[str, str]], flag: str) -> dict[str, str]:
    """Return the last value of each name, and warn if it replaces another one."""
    values: dict[str, str] = {}
    for name, value in pairs:
        if values.get(name, value) != value:
            note(f"warning: {flag} {name} is repeated, and only its last value counts; pass it once")
        values[name] = value
    return values


def warn_about_json(text: str, *, keeps_digits: bool = False) -> None:
    """Warn about the parts of a valid JSON text that decoding loses."""
    from tocsin.json_losses import losses_in

    for loss in losses_in(text, keeps_digits=keeps_digits):
        note(f"warning: {loss.detail}; {loss.fix}")
