"""Keep the beginning and the end of a long output, each up to half of the limit.

Memory: the limit and one chunk. A UTF-8 character that the cut would split is left out.

A shortened output is only for display. A workflow receives the whole output of its task, or a failure.
"""

from __future__ import annotations

from msgspec import Struct

from tocsin.security.masking import Mask
from tocsin.workflows.history.events import MAX_VALUE_BYTES

CONTENT_TYPE_CHARS = 200


class HeadTail:
    """Collected output: at most `limit` bytes, with a note about the omitted part; `size` counts all bytes.

    With a mask, all of this applies to the masked bytes: a secret that the cut split could not be found any more.
    """

    def __init__(self, limit: int, mask: Mask | None = None) -> None:
        self._mask = mask
        self._masked = mask.stream() if mask else None
        self._head_limit = limit - limit // 2
        self._tail_limit = limit // 2
        self._head = bytearray()
        self._tail = bytearray()
        self.size = 0
        self._skipped: int | None = None  # bytes that came before a gap

    def add(self, chunk: bytes) -> None:
        """Add the next bytes."""
        if self._masked is not None:
            chunk = self._masked.feed(chunk)
        self._keep(chunk)

    def skip(self) -> None:
        """Leave a gap of unknown size; the next bytes belong to the end."""
        if self._masked is not None and self._mask is not None:
            self._keep(self._masked.end())
            self._masked = self._mask.stream()
        self._skipped = max(self.size, self._skipped or 0)
        self.size = 0
        self._head_limit = len(self._head)
        self._tail.clear()

    def _keep(self, chunk: bytes) -> None:
        self.size += len(chunk)
        room = self._head_limit - len(self._head)
        self._head += chunk[:room]
        self._tail += chunk[room:]
        # Not cut with every chunk, because cutting moves the remaining bytes.
        if len(self._tail) > 2 * self._tail_limit:
            self._cut()

    def output(self, content_type: str | None) -> Output | None:
        """Return the collected output, or None when there was none. Nothing may be added afterwards."""
        if self._masked is not None:
            self._keep(self._masked.end())
            self._masked = None
        kind = content_type[:CONTENT_TYPE_CHARS] if content_type else None
        if 0 < self.size == len(self._head) and self._skipped is None:  # most outputs are short
            return Output(content=bytes(self._head), content_type=kind, size=self.size, truncated=False)
        self._cut()
        # The parts before and after a gap may overlap: the longer one is a lower bound of the whole.
        self.size = max(self.size, self._skipped or 0, len(self._head) + len(self._tail))
        if not self.size and self._skipped is None:
            return None
        left_out = self.size - len(self._head) - len(self._tail)
        content = bytes(self._head + self._tail)
        gap = self._skipped is not None
        if left_out or gap:
            head = _whole_end(bytes(self._head))
            tail = _whole_start(bytes(self._tail))
            left_out = self.size - len(head) - len(tail)
            many = f"{left_out}" if not gap else f"more than {left_out}" if left_out else "some"
            content = head + f"\n[… {many} bytes left out …]\n".encode() + tail
        return Output(content=content, content_type=kind, size=self.size, truncated=left_out > 0 or gap)

    def _cut(self) -> None:
        if len(self._tail) > self._tail_limit:
            del self._tail[: len(self._tail) - self._tail_limit]


def _whole_end(text: bytes) -> bytes:
    """Remove an incomplete character at the end."""
    for back in range(1, min(4, len(text)) + 1):
        byte = text[-back]
        if byte & 0xC0 != 0x80:  # not a continuation: the character begins here
            length = 1 if byte < 0x80 else 2 if byte < 0xE0 else 3 if byte < 0xF0 else 4
            return text if length <= back else text[:-back]
    return text


def _whole_start(text: bytes) -> bytes:
    """Remove an incomplete character at the beginning."""
    for at in range(min(3, len(text))):
        if text[at] & 0xC0 != 0x80:
            return text[at:]
    return text[min(3, len(text)) :]


class Output(Struct, frozen=True, kw_only=True):
    """Output of a task; `size` is the number of bytes received, more than stored when `truncated`."""

    content: bytes
    content_type: str | None
    size: int
    truncated: bool


def result_limit(output_limit: int) -> int:
    """Return the maximum bytes of an output that a workflow receives."""
    return max(output_limit, MAX_VALUE_BYTES)


def oversize_error(output: Output) -> str:
    """Return the error of a successful task whose output is too long for its workflow."""
    return (
        f"the task has ended, but its output of {output.size} bytes is too large for a workflow: "
        "store it elsewhere and return its key"
    )
