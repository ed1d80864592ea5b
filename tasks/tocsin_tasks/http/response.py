"""Status, headers and body of the response to an attempt's request."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, timedelta
from email.utils import parsedate_to_datetime

from tocsin import clock
from tocsin.store.runs.output import Output
from tocsin_tasks.http.body import Body
from tocsin_tasks.http.target import REDIRECTS, Hop, target_of


@dataclass(slots=True, kw_only=True)
class Response:
    """Received part of the response; implements `connection.ResponseReceiver`."""

    kept: Body
    url: str  # of the request in progress
    follow: Callable[[int, str], Hop | str] | None = None  # returns the next request of a redirect
    next: Hop | None = None  # next request, if a redirect is followed
    status: int | None = None
    note: str | None = None  # reason why a redirect was not followed
    retry_after: str | None = None
    location: str | None = None
    content_type: str | None = None

    def reset(self, kept: Body) -> None:
        """Discard the response: the request is repeated."""
        self.kept = kept
        self.status = None
        self.note = None

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        """Keep status and headers, unless a redirect is followed."""
        self.location = _text(headers.get(b"location"))
        self.next = None
        location = self.location
        if self.follow is not None and location is not None and status in REDIRECTS:
            decision = self.follow(status, location)
            if isinstance(decision, Hop):
                self.next = decision
                return False
            self.note = decision
        self.status = status
        self.retry_after = _text(headers.get(b"retry-after"))
        self.content_type = _text(headers.get(b"content-type"))
        if encoding := _text(headers.get(b"content-encoding")):
            self.kept.set_encoding(encoding)
        return True

    def body(self, chunk: bytes) -> bool:
        """Take the next bytes of the body; return whether reading must continue."""
        return self.kept.add(chunk)

    def output(self) -> Output | None:
        """End the body and return the run's output."""
        return self.kept.output(self.content_type)

    @property
    def peer(self) -> str:
        """Host and port only: path and query may contain secrets."""
        return target_of(self.url).host


def _text(value: bytes | None) -> str | None:
    """Return a header's value; a value that is not UTF-8 is read as Latin-1."""
    if value is None:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def parse_retry_after(text: str | None) -> timedelta | None:
    """Return the delay of a Retry-After header (RFC 9110, 10.2.3): seconds or an HTTP date."""
    if text is None:
        return None
    text = text.strip()
    if text.isascii() and text.isdigit():
        return timedelta(seconds=min(int(text[:18]), 86_400))
    try:
        at = parsedate_to_datetime(text)
    except ValueError:
        return None
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return max(timedelta(0), at - clock.now())
