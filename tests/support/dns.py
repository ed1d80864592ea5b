"""UDP name server on loopback with a sequence of answers per name and type, and a resolver override.

`NameServer({"a.test": [["192.0.2.1"], ["10.0.0.1"]]})` returns the first list for the first query of each type, and
repeats the last list at the end. IPv4 addresses answer A queries, IPv6 addresses AAAA queries. Unknown names get
NXDOMAIN.

`asks(server)` points the C library's resolver at the server, so that tests use the real `getaddrinfo`. This affects
only the calling thread, because glibc keeps the resolver's state per thread.
"""

from __future__ import annotations

import ctypes
import ipaddress
import socket
import struct
import threading
from collections import Counter
from typing import Self

A, AAAA = 1, 28
_NAMESERVERS = 16  # offset of the name server count in glibc's __res_state; the addresses follow


class NameServer:
    """Name server that runs in a thread during a `with` block; `asked` counts queries by (name, type)."""

    def __init__(self, answers: dict[str, list[list[str]]]) -> None:
        self._answers = answers
        self.asked: Counter[tuple[str, int]] = Counter()
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]
        self._thread = threading.Thread(target=self._serve, name="name server", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.sendto(b"", ("127.0.0.1", self.port))
        self._thread.join()
        self._socket.close()

    def _serve(self) -> None:
        while True:
            question, client = self._socket.recvfrom(4096)
            if not question:
                return
            self._socket.sendto(self._answer(question), client)

    def _answer(self, question: bytes) -> bytes:
        labels, offset = [], 12
        while size := question[offset]:
            labels.append(question[offset + 1 : offset + 1 + size].decode())
            offset += size + 1
        name, (kind,) = ".".join(labels).lower(), struct.unpack_from("!H", question, offset + 1)
        query_index = self.asked[name, kind]
        self.asked[name, kind] += 1
        rounds = self._answers.get(name)
        texts = rounds[min(query_index, len(rounds) - 1)] if rounds else []
        addresses = [
            address
            for text in texts
            if (address := ipaddress.ip_address(text)).version == (4 if kind == A else 6)
        ]
        code = 0 if rounds else 3
        head = question[:2] + struct.pack("!HHHHH", 0x8580 | code, 1, len(addresses), 0, 0)
        records = (
            struct.pack("!HHHIH", 0xC00C, kind, 1, 0, len(address.packed)) + address.packed
            for address in addresses
        )
        return head + question[12 : offset + 5] + b"".join(records)


def asks(server: NameServer) -> None:
    """Make `getaddrinfo` in this thread query only `server`."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.__res_state.restype = ctypes.c_void_p
    state = libc.__res_state()
    assert libc.__res_ninit(ctypes.c_void_p(state)) == 0
    ctypes.c_int.from_address(state + _NAMESERVERS).value = 1
    address = (
        struct.pack("=H", socket.AF_INET) + struct.pack("!H", server.port) + socket.inet_aton("127.0.0.1")
    )
    ctypes.memmove(state + _NAMESERVERS + 4, address + bytes(8), 16)
