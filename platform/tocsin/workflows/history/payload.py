"""Encoded arguments of one call, or one result, on their way through a process."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Payload:
    """Fields of an event, with what their encoding has produced, so that no later step produces it again.

    Nothing may change `fields`. Everything else is optional: a payload that has left its process has only the fields.
    """

    fields: dict[str, Any]  # `args` and `kwargs`, or `result`
    texts: dict[str, bytes] = field(default_factory=dict)  # JSON of the fields
    signature: object = None  # of the function whose annotations the sender has used
    copies: list[Any] = field(
        default_factory=list
    )  # what it has decoded for its check, until a receiver takes that

    def take_copy(self, signature: object) -> Any:
        """Remove and return the sender's copy, if the receiver has the same annotations; otherwise None."""
        return self.copies.pop() if self.copies and signature is self.signature else None
