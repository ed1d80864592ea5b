"""Outgoing proxies of `HTTPS_PROXY` and `HTTP_PROXY`, and the exceptions in `NO_PROXY`.

As in curl, a variable in lower case has priority, and address ranges match only hosts that are written as addresses.
"""

from __future__ import annotations

import base64
import ipaddress
import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies

from tocsin.addresses import plain

log = logging.getLogger(__name__)
_PORTS = {"http": 80, "https": 443}
_WITH_PORT = re.compile(r"(\[.*\]|[^:]*):(\d{1,5})")


@dataclass(frozen=True, slots=True, kw_only=True)
class Proxy:
    """Address of a proxy. `authorization` is a header line, empty without credentials."""

    host: str
    port: int
    tls: bool
    authorization: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Proxies:
    """Proxies by the scheme of the target, and the entries of `NO_PROXY`."""

    by_scheme: Mapping[str, Proxy]
    exceptions: tuple[str, ...]

    def for_target(self, scheme: str, host: str, port: int) -> Proxy | None:
        """Return the proxy for a target, or None for a direct connection."""
        if any(_matches(entry, host.lower().removesuffix("."), port) for entry in self.exceptions):
            return None
        return self.by_scheme.get(scheme)


def read_proxies(environment: Mapping[str, str]) -> Proxies:
    """Return the proxies of an environment.

    An unusable value causes only a warning, because it may be meant for other programs on the machine.
    """

    def value_of(name: str) -> str:
        return environment.get(name, environment.get(name.upper(), "")).strip()

    by_scheme = {}
    for scheme in _PORTS:
        if url := value_of(f"{scheme}_proxy"):
            try:
                by_scheme[scheme] = _parse_proxy(url)
            except ValueError:  # the message could contain the password
                log.warning(
                    "proxy_ignored variable=%s_PROXY: calls are made directly; write http://host:port or "
                    "http://user:password@host:port, with special characters percent-encoded",
                    scheme.upper(),
                )
    return Proxies(by_scheme, tuple(value_of("no_proxy").lower().replace(",", " ").split()))


def proxy_url_for(url: str) -> str | None:
    """Return the proxy of this process for a URL, as httpx would, which cannot read ranges in `NO_PROXY`."""
    target = urlsplit(url)
    proxies = getproxies()
    host = (target.hostname or "").removesuffix(".")
    port = target.port or _PORTS.get(target.scheme, 0)
    for entry in proxies.get("no", "").lower().replace(",", " ").split():
        if _matches(re.sub(f"^(all|{target.scheme})://", "", entry), host, port):
            return None
    proxy = proxies.get(target.scheme) or proxies.get("all")
    return f"http://{proxy}" if proxy and "://" not in proxy else proxy or None


def _parse_proxy(url: str) -> Proxy:
    parts = urlsplit(url if "://" in url else f"http://{url}")
    if parts.scheme not in _PORTS or not parts.hostname or "@" in parts.path + parts.query + parts.fragment:
        raise ValueError("not the URL of an HTTP proxy")
    credentials = base64.b64encode(unquote(f"{parts.username}:{parts.password or ''}").encode())
    return Proxy(
        host=parts.hostname,
        port=parts.port or _PORTS[parts.scheme],
        tls=parts.scheme == "https",
        authorization=b"Proxy-Authorization: Basic %b\r\n" % credentials if parts.username else b"",
    )


def _matches(entry: str, host: str, port: int) -> bool:
    if with_port := _WITH_PORT.fullmatch(entry):
        return int(with_port[2]) == port and _matches(with_port[1], host, port)
    if entry == "*":
        return True
    if (address := plain(host)) is None:
        return f".{host}".endswith(f".{entry.strip('*.')}")
    try:
        return address in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False
