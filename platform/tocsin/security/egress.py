"""Targets that HTTP tasks may call: public addresses, and those in `TOCSIN_HTTP_ALLOW`. Pure.

An entry is a range (`10.20.0.0/16`, `127.0.0.1`) or a name (`billing.internal`, `*.svc.cluster.local`). A range
allows its addresses under any name. A name allows all its addresses except cloud metadata addresses: these must be
allowed by range, so that registering a name that matches a pattern is not sufficient to reach them. An IPv6 range
whose addresses contain IPv4 addresses only allows those whose inner address is public or allowed, too.

The worker checks each address immediately before connecting; that is the actual protection. The API only checks
addresses written in a URL, so that a job that could never run is refused when it is created.
"""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from tocsin.addresses import Address, Network, inner, plain, special

_METADATA = [
    ipaddress.ip_network(text)
    for text in (
        "169.254.0.0/16",
        "168.63.129.16/32",
        "100.100.100.200/32",
        "192.0.0.192/32",
        "fe80::/10",
        "fd00:ec2::254/128",
        "fd20:ce::254/128",
    )
]
_PATTERN = re.compile(r"(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*")
LOOPBACK = "127.0.0.0/8,::1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Egress:
    """Allowed targets. Without entries: only public addresses."""

    networks: tuple[Network, ...] = ()
    names: tuple[str, ...] = ()

    def refusal(self, address: Address, host: str = "") -> str | None:
        """Return the kind of an address that may not be called under the name `host`; otherwise None."""
        kind = special(address)
        if kind is None or self._open(address) or (self.allows_name(host) and not _metadata(address)):
            return None
        return kind

    def refused_url(self, url: str) -> tuple[str, str] | None:
        """Return why a valid URL can never be called, with the fix; None when that is not known yet."""
        host = (urlsplit(url).hostname or "").removesuffix(".")
        is_local = host == "localhost" or host.endswith(".localhost")
        address = plain("127.0.0.1" if is_local else host)
        kind = self.refusal(address, host) if address is not None else None
        if kind is None:
            return None
        fix = "call a public address, or ask the operator to allow this one in TOCSIN_HTTP_ALLOW"
        return f"{host} is not a public address ({kind})", fix

    def _open(self, address: Address) -> bool:
        if not any(address in network for network in self.networks):
            return False
        return all(special(inside) is None or self._open(inside) for inside in inner(address))

    def allows_name(self, host: str) -> bool:
        """Return whether the operator has listed this host name."""
        host = host.lower().removesuffix(".")
        return any(host.endswith(name[1:]) if name[0] == "*" else host == name for name in self.names)


def _metadata(address: Address) -> bool:
    return any(candidate in network for candidate in (address, *inner(address)) for network in _METADATA)


def parse_egress(text: str) -> Egress:
    """Parse `TOCSIN_HTTP_ALLOW`: entries separated by commas or spaces. Raises ValueError."""
    networks: list[Network] = []
    names: list[str] = []
    for entry in text.replace(",", " ").split():
        if re.fullmatch(r"[0-9.]+(/.*)?|[^:]*:.*", entry):
            networks.append(_network(entry))
        elif _PATTERN.fullmatch(entry.lower().removesuffix(".")):
            names.append(entry.lower().removesuffix("."))
        else:
            raise ValueError(
                f"{entry[:80]!r} is neither an address range nor a name; write 10.0.0.0/8, host or *.domain"
            )
    return Egress(networks=tuple(networks), names=tuple(names))


def _network(entry: str) -> Network:
    try:
        return ipaddress.ip_network(entry)
    except ValueError as error:
        raise ValueError(f"{entry[:80]!r} is not a valid address range ({error}); write 10.0.0.0/8") from None
