"""Mask secret values in a run's output, its error, and the responses of targets. Pure.

A value is found in its original form and in the forms in which programs output it: escaped in JSON, Python and HTML,
percent-encoded, in hexadecimal, and in base64 at any position of the encoded text (as in `Authorization: Basic`). In
values with several lines each line is found separately. Matches are replaced by `***`.

A stream is masked as it arrives: a possible beginning of a value is held back until the next bytes decide.

Weakness: values changed in another way (reversed, hashed, one character per line) are not found. Masking prevents
accidents; it does not protect against the authors of jobs.
"""

from __future__ import annotations

import base64
import html
import json
import re
from collections.abc import Iterable, Iterator
from urllib.parse import quote, quote_plus

MASK = b"***"
SHORTEST_VALUE = 8  # characters; shorter values would match too much other text
_SHORTEST_MATCH = 6  # bytes
_DANGLING = 200  # maximum length of a partial value at the cut end of a stream
_GO = re.compile("[&<>]")  # characters that Go escapes as code points
_BLOCK = 4096  # minimum new bytes per search, in addition to those held back


class Mask:
    """Search patterns for the values of a set of secrets."""

    def __init__(self, values: Iterable[str]) -> None:
        spellings = {spelling for value in values for spelling in _spellings(value)}
        self._needles = sorted((n for n in spellings if len(n) >= _SHORTEST_MATCH), key=len, reverse=True)
        self.longest = len(self._needles[0]) if self._needles else 0

    def whole(self, data: bytes) -> bytes:
        """Return the complete data, masked."""
        stream = self.stream()
        return stream.feed(data) + stream.end()

    def text(self, text: str) -> str:
        """Return the text, masked."""
        return self.whole(text.encode("utf-8", "replace")).decode("utf-8", "replace")

    def stream(self) -> MaskedStream:
        """Return a masked stream, for data that arrives in parts."""
        return MaskedStream(self)

    def found(self, data: bytes) -> list[tuple[int, int]]:
        """Return the positions of values, in order; overlapping ones are joined."""
        spans = sorted(
            span for needle in self._needles if needle in data for span in _positions(needle, data)
        )
        joined: list[tuple[int, int]] = []
        for start, end in spans:
            if joined and start < joined[-1][1]:
                joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
            else:
                joined.append((start, end))
        return joined

    def dangling(self, data: bytes) -> int:
        """Return how many bytes at the end are the beginning of a value that was cut off."""
        for length in range(min(_DANGLING, len(data)), 3, -1):
            end = data[-length:]
            if any(needle.startswith(end) for needle in self._needles):
                return length
        return 0


class MaskedStream:
    """Masking of one stream: call `feed` for each part, then `end`; both return masked data."""

    def __init__(self, mask: Mask) -> None:
        self._mask = mask
        self._held = b""
        self._covered = 0  # held bytes whose mask has already been returned

    def feed(self, chunk: bytes) -> bytes:
        """Add the next bytes; return the data that is decided."""
        self._held += chunk
        undecided = max(self._mask.longest - 1, 0)
        if len(self._held) < undecided + min(undecided, _BLOCK):
            return b""  # searching after every few bytes would be slow
        return self._release(len(self._held) - undecided, self._mask.found(self._held))

    def end(self) -> bytes:
        """End the stream; return the remaining data."""
        spans = self._mask.found(self._held)
        dangling = self._mask.dangling(self._held[max(self._covered, spans[-1][1] if spans else 0) :])
        self._held = self._held[: len(self._held) - dangling]
        return self._release(len(self._held), spans) + (MASK if dangling else b"")

    def _release(self, upto: int, spans: list[tuple[int, int]]) -> bytes:
        """Return the bytes before `upto`: no value that begins there can extend beyond the held data."""
        data = self._held
        out = bytearray()
        at = self._covered
        for start, end in spans:
            if start >= upto:
                break
            if start >= at:
                out += data[at:start] + MASK
            at = max(at, end)
        out += data[at : max(at, upto)]
        self._held, self._covered = data[upto:], max(0, at - upto)
        return bytes(out)


def _positions(needle: bytes, data: bytes) -> Iterator[tuple[int, int]]:
    at = data.find(needle)
    while at >= 0:
        yield at, at + len(needle)
        at = data.find(needle, at + 1)


def _spellings(value: str) -> Iterator[bytes]:
    """Yield the value in the forms that programs output, including one form inside another."""
    once = {value, *_escaped(value)}
    yield from (text.encode() for first in once for text in (first, *_escaped(first)))
    for text in once:
        raw = text.encode()
        yield from (raw.hex().encode(), raw.hex().upper().encode())
        for before in range(3):
            plain = _inside_base64(raw, before)
            yield from (plain, plain.replace(b"+", b"-").replace(b"/", b"_"))
    lines = [line.strip() for line in value.splitlines()]
    if len(lines) > 1:  # the first and last line of a PEM file are not secret
        yield from (
            line.encode() for line in lines if len(line) >= SHORTEST_VALUE and not line.startswith("-----")
        )


def _escaped(text: str) -> Iterator[str]:
    """Yield the text as in JSON (three dialects), Python, HTML and URLs. For most tokens these are identical."""
    for encoded in (json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1]):
        yield encoded
        yield encoded.replace("/", "\\/")  # PHP
        yield _GO.sub(lambda match: f"\\u{ord(match[0]):04x}", encoded)
    yield repr(text)[1:-1]
    # As part of a text that contains both kinds of quotes.
    yield repr(text + "'\"")[1:-1].removesuffix("\\'\"")
    yield html.escape(text)
    yield from (quote(text), quote(text, safe=""), quote_plus(text))


def _inside_base64(raw: bytes, before: int) -> bytes:
    """Return the characters that depend only on `raw` when `before` bytes (modulo 3) precede it."""
    encoded = base64.b64encode(b"\0" * before + raw).rstrip(b"=")
    shared_first = (0, 2, 3)[before]
    shared_last = 1 if (before + len(raw)) % 3 else 0
    return encoded[shared_first : len(encoded) - shared_last]
