"""Classify IP addresses as public or special, and validate the spelling of a URL's host. Pure.

An address is public when it is not in IANA's registries of special-purpose addresses (RFC 6890 and its updates). Of
IPv6 only 2000::/3 has been allocated, so everything else counts as reserved. An address that contains an IPv4 address
(mapped, compatible, translated, NAT64, 6to4, Teredo, ISATAP) is not public either: it reaches the inner address
through a gateway.

A host in a URL is a name, an IPv4 address as four decimal numbers, or an IPv6 address in brackets. Other spellings of
an address (`0x7f.1`, `2130706433`, `127.1`, `127.0.0.1.`, `①②⑦.0.0.1`, a zone) are interpreted differently by
different programs, and are refused.

Weakness: the ranges are a table in this file; ranges that IANA reserves later are missing. If public addresses are
routed into a private network, the operator must block them.
"""

from __future__ import annotations

import ipaddress
import re
import unicodedata
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

_SPECIAL_V4 = {
    "0.0.0.0/8": "unspecified",
    "10.0.0.0/8": "private",
    "100.64.0.0/10": "shared by a carrier (CGNAT)",
    "127.0.0.0/8": "loopback",
    "168.63.129.16/32": "cloud metadata",
    "169.254.0.0/16": "link-local, where clouds keep their metadata",
    "172.16.0.0/12": "private",
    "192.0.0.0/24": "reserved",
    "192.0.2.0/24": "documentation",
    "192.88.99.0/24": "a 6to4 relay",
    "192.168.0.0/16": "private",
    "198.18.0.0/15": "benchmarking",
    "198.51.100.0/24": "documentation",
    "203.0.113.0/24": "documentation",
    "224.0.0.0/4": "multicast",
    "240.0.0.0/4": "reserved",
}
_SPECIAL_V6 = {
    "::/128": "unspecified",
    "::1/128": "loopback",
    "::/96": "IPv4 inside IPv6",
    "::ffff:0:0/96": "IPv4 inside IPv6",
    "::ffff:0:0:0/96": "IPv4 inside IPv6",
    "64:ff9b::/96": "NAT64",
    "64:ff9b:1::/48": "NAT64",
    "100::/64": "discard",
    "2001::/32": "Teredo",
    "2001::/23": "reserved",
    "2001:db8::/32": "documentation",
    "2002::/16": "6to4",
    "3fff::/20": "documentation",
    "fc00::/7": "private",
    "fe80::/10": "link-local",
    "fec0::/10": "site-local",
    "ff00::/8": "multicast",
}
_SPECIAL: dict[int, list[tuple[Network, str]]] = {
    4: [(IPv4Network(text), kind) for text, kind in _SPECIAL_V4.items()],
    6: [(IPv6Network(text), kind) for text, kind in _SPECIAL_V6.items()],
}
_ALLOCATED = IPv6Network("2000::/3")
_LOW_32 = (1 << 32) - 1
_CONTAINS_IPV4 = [
    IPv6Network(text)
    for text in ("::/96", "::ffff:0:0/96", "::ffff:0:0:0/96", "64:ff9b::/96", "64:ff9b:1::/48")
]
_ISATAP = (0x0000_5EFE, 0x0200_5EFE)

_DOTS = re.compile("[\u3002\uff0e\uff61]")  # characters that IDNA treats as a dot
_NUMBER = re.compile(r"\d+|0[xX][0-9a-fA-F]*")
_NAME = re.compile(r"[^\x00-\x20\x7f!\"#$%&'()*+,/:;<=>?@\[\\\]^`{|}~]+")


def special(address: Address) -> str | None:
    """Return the kind of a special address; None when it is public."""
    if isinstance(address, IPv6Address) and address.scope_id is not None:
        return "bound to an interface"
    for network, kind in _SPECIAL[address.version]:
        if address in network:
            return kind
    if isinstance(address, IPv6Address):
        if address not in _ALLOCATED:
            return "reserved"
        if _isatap(address) is not None:
            return "ISATAP"
    return None


def inner(address: Address) -> list[IPv4Address]:
    """Return the IPv4 addresses that an IPv6 address contains."""
    if not isinstance(address, IPv6Address) or int(address) <= 1:  # `::` and `::1` contain none
        return []
    if address.teredo is not None:
        return list(address.teredo)
    if address.sixtofour is not None:
        return [address.sixtofour]
    isatap = _isatap(address)
    if isatap is not None:
        return [isatap]
    if any(address in network for network in _CONTAINS_IPV4):
        return [IPv4Address(int(address) & _LOW_32)]
    return []


def _isatap(address: IPv6Address) -> IPv4Address | None:
    return IPv4Address(int(address) & _LOW_32) if int(address) >> 32 & _LOW_32 in _ISATAP else None


def plain(host: str) -> Address | None:
    """Return the address in its standard spelling; None for a name. No brackets."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def misspelled(host: str) -> str | None:
    """Return what is wrong with the spelling of a URL's host (as returned by `urlsplit`); None if it is valid."""
    if ":" in host:
        address = plain(host)
        if address is None or "%" in host:
            return "the host is not an IPv6 address without a zone"
        return None
    folded = _DOTS.sub(".", unicodedata.normalize("NFKC", host)).lower()
    if _ends_in_number(folded):
        return (
            None if _is_ipv4(host) else "the host is a number, but not an IPv4 address in standard spelling"
        )
    if not _NAME.fullmatch(folded) or ".." in folded or folded.startswith("."):
        return "the host contains a character that is not allowed in names"
    if folded.isascii() and not host.isascii():
        return f"the host looks like {folded[:80]} but contains other characters"
    return None


def _ends_in_number(host: str) -> bool:
    """Return whether resolvers may interpret the host as an IPv4 address (URL Standard, "ends in a number")."""
    last = host.removesuffix(".").rpartition(".")[2]
    return _NUMBER.fullmatch(last) is not None


def _is_ipv4(host: str) -> bool:
    return host.isascii() and isinstance(plain(host), IPv4Address)
