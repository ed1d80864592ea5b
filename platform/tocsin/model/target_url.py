"""Requirements on a URL that an HTTP task calls, wherever the URL comes from. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import urlsplit

from tocsin.addresses import misspelled

MAX_URL_LENGTH = 2083


@dataclass(frozen=True, slots=True, kw_only=True)
class UrlFault:
    """Reason why a URL cannot be called, and what to change."""

    code: str
    detail: str
    fix: str


# A path and query that every reader of URLs leaves unchanged: nothing to encode, no dot segments, no empty ones.
_PLAIN_URL = re.compile(
    r"(https?://[a-z0-9.-]+(?::[0-9]{1,5})?)"
    r"(/(?!\.)(?:[A-Za-z0-9_~.-]++|/(?![./]))*(?:\?[A-Za-z0-9_~.=&-]+)?)"
)


@lru_cache(1000)  # several parts of a call split the same URL
def split_site(url: str) -> tuple[str, str]:
    """Split most URLs into the site (`https://host:port`) and the path with its query.

    Jobs have many URLs and few hosts, so what depends on the site is computed once. A URL that may need encoding or
    normalisation is returned whole, with an empty path.
    """
    match = _PLAIN_URL.fullmatch(url)
    return (match[1], match[2]) if match else (url, "")


def url_fault(url: str) -> UrlFault | None:
    """Return None for an absolute http or https URL without credentials and with a valid host."""
    return _fault(split_site(url)[0])


@lru_cache(4096)
def _fault(url: str) -> UrlFault | None:
    fix = "use an absolute URL such as https://host/path"
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        return UrlFault(code="http_url", detail="the URL cannot be parsed", fix=fix)
    if parts.scheme not in {"http", "https"} or not parts.hostname or re.search(r"[\s\x00-\x1f\x7f]", url):
        return UrlFault(code="http_url", detail="the URL is not an absolute http or https URL", fix=fix)
    if parts.username is not None or parts.password is not None:
        return UrlFault(
            code="http_url_credentials",
            detail="the URL contains credentials",
            fix="send them in an Authorization header",
        )
    bracketed = "[" in parts.netloc and ":" not in parts.hostname
    wrong = "the brackets do not contain an IPv6 address" if bracketed else misspelled(parts.hostname)
    if wrong is not None:
        spelling = "use a name, an IPv4 address such as 192.0.2.1 or an IPv6 address such as [2001:db8::1]"
        return UrlFault(code="http_url_host", detail=wrong, fix=spelling)
    return None
