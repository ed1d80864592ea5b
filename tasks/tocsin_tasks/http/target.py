"""URLs of calls: their origin, host and path, and the rules for redirects. Pure."""

from __future__ import annotations

import ssl
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct

from tocsin.model.target_url import MAX_URL_LENGTH, split_site, url_fault

if TYPE_CHECKING:
    import httpx

_PORTS = {"http": 80, "https": 443}
REDIRECTS = frozenset({301, 302, 303, 307, 308})


class Origin(NamedTuple):
    """Owner of a connection. The host is in ASCII, an IPv6 address without brackets.

    `tls` is the context of a task with its own certificates; no other task uses its connections.
    """

    scheme: str
    host: str
    port: int
    tls: ssl.SSLContext | None = None


class Target(NamedTuple):
    """Parts of a URL: `host` is the value of the Host header, `path` the path and query of the request line."""

    origin: Origin
    host: str
    path: str


def target_of(text: str) -> Target:
    """Parse a URL that `url_fault` accepts. Raises ValueError."""
    return target_at(*split_site(text))


def target_at(site: str, path: str) -> Target:
    """Do the same for a URL that `split_site` has split."""
    target = _parse(site)
    return Target(target.origin, target.host, path) if path else target


@lru_cache(4096)  # parsing a URL takes longer than sending a request
def _parse(text: str) -> Target:
    url = _url(text)
    return Target(
        origin=Origin(url.scheme, url.raw_host.decode("ascii"), url.port or _PORTS[url.scheme]),
        host=url.netloc.decode("ascii"),
        path=url.raw_path.decode("ascii"),
    )


def resolve_location(base: str, location: str) -> str:
    """Return the URL of a Location header, without its fragment. Raises ValueError."""
    return str(_url(base, location))


def _url(text: str, location: str | None = None) -> httpx.URL:
    import httpx  # takes 3 MB, which a celery beat without HTTP jobs does not need

    try:
        url = httpx.URL(text)
        return url if location is None else url.join(location).copy_with(fragment=None)
    except httpx.InvalidURL as error:
        raise ValueError(str(error)) from error


class Hop(Struct, frozen=True, kw_only=True):
    """Request of a redirect chain. `trusted`: all requests so far went to the origin of the job's URL."""

    method: str
    url: str
    with_body: bool = True
    trusted: bool = True


def next_hop(hop: Hop, status: int, location: str, *, has_body: bool) -> Hop | str:
    """Return the request that this redirect asks for, or the reason why it is not followed."""
    try:
        url = resolve_location(hop.url, location)
    except ValueError:
        return "its Location is not a valid URL"
    fault = url_fault(url) if len(url) <= MAX_URL_LENGTH else None
    if fault is not None or len(url) > MAX_URL_LENGTH:
        return f"its Location is not allowed: {fault.detail if fault else 'the URL is too long'}"
    method = _method(hop.method, status)
    with_body = hop.with_body and method == hop.method
    origin = target_of(hop.url).origin
    target = target_of(url).origin
    same_origin = origin == target
    if not same_origin and with_body and has_body:
        return "it would send the request's body to another origin"
    if origin.scheme == "https" and target.scheme == "http":
        return "it leads from https to http"
    return Hop(method=method, url=url, with_body=with_body, trusted=hop.trusted and same_origin)


def _method(method: str, status: int) -> str:
    """Return the next method, following browsers (Fetch Standard, "HTTP-redirect fetch")."""
    if status == 303 and method not in ("GET", "HEAD"):
        return "GET"
    return "GET" if status in (301, 302) and method == "POST" else method
