"""HTTP requests of the hook. A busy worker reuses its connections, and so saves a TLS handshake for each task."""

from __future__ import annotations

import os
import ssl
import time
import urllib.request
from collections import defaultdict
from contextlib import suppress
from functools import cache
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit

REQUEST_SECONDS = 5.0
MAX_IDLE_SECONDS = 2.0  # short, because a firewall may drop an idle connection silently
MAX_IDLE_CONNECTIONS = 8  # to one API

# With the time of their last use, by process ID, scheme and host.
_idle: dict[tuple[int, str, str], list[tuple[HTTPConnection, float]]] = defaultdict(list)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Handler that makes a redirect an error: urllib would follow it with a GET, and drop the report."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


def post(url: str, data: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
    """Return the status and the body of a successful response. Raises HTTPError for other responses."""
    scheme, host, path, *_ = urlsplit(url)
    headers = {"Content-Type": "application/json", "User-Agent": "tocsin-track", **headers}
    if opener := _proxy_opener(scheme, host):
        with opener.open(urllib.request.Request(url, data, headers), timeout=REQUEST_SECONDS) as response:
            return response.status, response.read()
    idle = _idle[os.getpid(), scheme, host]

    def send(connection: HTTPConnection) -> tuple[int, bytes]:
        try:
            connection.request("POST", path, data, headers)
            response = connection.getresponse()
            content = response.read()
            if response.status >= 300:
                raise HTTPError(url, response.status, response.reason, response.headers, None)
        except BaseException:
            connection.close()
            raise
        if len(idle) < MAX_IDLE_CONNECTIONS:
            idle.append((connection, time.monotonic()))
        else:
            connection.close()
        return response.status, content

    # There may be no idle connection, or the server may have closed it.
    with suppress(IndexError, ConnectionError, ssl.SSLError):
        while True:
            connection, used_at = idle.pop()
            if time.monotonic() - used_at < MAX_IDLE_SECONDS:
                return send(connection)
            connection.close()
    if scheme == "https":
        return send(HTTPSConnection(host, timeout=REQUEST_SECONDS, context=_tls_context()))
    return send(HTTPConnection(host, timeout=REQUEST_SECONDS))


@cache
def _tls_context() -> ssl.SSLContext:
    """Return a context like that of `tocsin.security.tls`, which this package cannot import."""
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


@cache
def _proxy_opener(scheme: str, host: str) -> urllib.request.OpenerDirector | None:
    """Return an opener if the environment names a proxy for the host."""
    has_proxy = scheme in urllib.request.getproxies() and not urllib.request.proxy_bypass(host)
    if not has_proxy:
        return None
    return urllib.request.build_opener(_NoRedirects, urllib.request.HTTPSHandler(context=_tls_context()))
