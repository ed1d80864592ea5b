"""Body of a response: decompressed as it arrives, then masked and shortened for the run's output.

Decisions never use that output. They use `content`, which is the whole body or nothing.
"""

from __future__ import annotations

import zlib
from typing import Any

from tocsin.store.runs.output import HeadTail, Output

_SUPPORTED = frozenset({"gzip", "x-gzip", "deflate"})
# Other values of Content-Encoding, such as `utf-8`, are mistakes of the server and are ignored.
_CODINGS = _SUPPORTED | {"br", "zstd", "compress", "x-compress"}
_GZIP_START = b"\x1f\x8b"


class Body:
    """Received part of a body. At most `limit` bytes are decompressed, or kept whole for a decision."""

    def __init__(self, output: HeadTail, limit: int, *, is_evaluated: bool = False) -> None:
        self._output = output
        self._limit = limit
        self._content = bytearray() if is_evaluated else None
        self._coding = ""
        self._decompressor: Any = None
        self._pending = b""  # too few bytes to recognise the format
        self.size = 0  # after decompression
        self.fault: str | None = None  # reason why the remaining bytes are discarded

    def set_encoding(self, header: str) -> None:
        """Take the value of Content-Encoding."""
        names = (name.strip() for name in header.lower().split(","))
        self._coding = ", ".join([name for name in names if name in _CODINGS][:3])

    def add(self, chunk: bytes) -> bool:
        """Add the next bytes; return whether reading must continue.

        Only polls and token requests end early: a target that writes while it works stops if its client leaves.
        """
        if self.fault is None:
            if not self._coding:
                self._keep(chunk)
            elif self._coding in _SUPPORTED:
                self._decompress(self._pending + chunk)
            else:
                self._discard(f"has the unsupported encoding {self._coding}: remove it from Accept-Encoding")
        return self.fault is None or self._content is None

    def content(self) -> bytes | None:
        """End an evaluated body and return it unmasked; None if it is incomplete, for the reason in `fault`."""
        self._end()
        return None if self.fault or self._content is None else bytes(self._content)

    def output(self, content_type: str | None) -> Output | None:
        """End the body and return the run's output."""
        self._end()
        return self._output.output(content_type)

    def _end(self) -> None:
        is_complete = self._decompressor.eof if self._decompressor else not self._pending
        if not is_complete and self.fault is None:
            self._discard(f"ends within its {self._coding} data")

    def _keep(self, chunk: bytes) -> None:
        self.size += len(chunk)
        self._output.add(chunk)
        if self._content is not None:
            self._content += chunk
        if self.size > self._limit and (self._coding or self._content is not None):
            self._discard(f"has more than {self._limit} bytes: shorten it, or raise TOCSIN_RESPONSE_LIMIT")

    def _decompress(self, data: bytes) -> None:
        self._pending = b""
        while data and self.fault is None:
            if self._decompressor is None or self._decompressor.eof:  # gzip can have several members
                if len(data) < len(_GZIP_START):
                    self._pending = data
                    return
                if self._decompressor and not data.startswith(_GZIP_START):
                    return  # padding, which browsers ignore too
                has_header = data.startswith(_GZIP_START) or _has_zlib_header(data)
                if not has_header and self._coding != "deflate":  # a gateway has left only the header
                    self._coding = ""
                    self._keep(data)
                    return
                self._decompressor = zlib.decompressobj(
                    zlib.MAX_WBITS | 32 if has_header else -zlib.MAX_WBITS
                )
            try:
                self._keep(self._decompressor.decompress(data, self._limit - self.size + 1))
            except zlib.error:
                self._discard(f"is not valid {self._coding} data")
            data = self._decompressor.unused_data

    def _discard(self, fault: str) -> None:
        self.fault = f"the response {fault}"
        self._output.skip()


def _has_zlib_header(data: bytes) -> bool:
    """Return whether the data begins as in RFC 1950, 2.2. Some servers send `deflate` without that header."""
    return data[0] & 0x0F == zlib.DEFLATED and int.from_bytes(data[:2]) % 31 == 0
