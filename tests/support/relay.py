"""TCP relay that simulates network faults: dropped data, delays, closed connections and a single lost response.

Each connection has one thread per direction. Swallowed data is read and discarded without the sender noticing, as
when packets are lost beyond the first hop. Neither that data nor any data after it on the connection is delivered,
because TCP never delivers past a gap. New connections start intact.

Limitation: the sender's kernel receives acknowledgements, which a disconnected network would not send.
"""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from types import TracebackType
from typing import Self

_CHUNK = 65_536


class Relay:
    """Relay that listens on a free loopback port and forwards to `port`."""

    def __init__(self, port: int) -> None:
        self._target = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._sockets: set[socket.socket] = set()
        self._frozen: set[socket.socket] = set()
        self.swallow_requests = False
        self.swallow_answers = False
        self.delay = 0.0  # seconds by which each chunk of a response is delayed
        self.trap: bytes | None = None  # the next request with these bytes is forwarded, its response lost
        self.barrier: bytes | None = None  # the next request with these bytes closes its connection instead
        self.swallowed = threading.Event()  # set whenever data is discarded
        threading.Thread(target=self._accept, name="relay", daemon=True).start()

    def lead_to(self, port: int) -> None:
        """Forward new connections to another server, as after a DNS change. Existing connections stay open."""
        self._target = port

    def cut(self) -> None:
        """Close all connections; new ones are still accepted."""
        for connection in list(self._sockets):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def freeze(self) -> None:
        """Swallow all data, as a frozen proxy does."""
        self.swallow_requests = self.swallow_answers = True

    def thaw(self) -> None:
        """Forward new connections again. Existing ones stay open and silent."""
        self._frozen |= self._sockets
        self.swallow_requests = self.swallow_answers = False

    def heal(self) -> None:
        """Resume normal forwarding. After swallowing, close all connections, because their streams lack data."""
        was_dropping = self.swallow_requests or self.swallow_answers
        self.swallow_requests = self.swallow_answers = False
        self.delay, self.trap, self.barrier = 0.0, None, None
        if was_dropping:
            self.cut()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                try:
                    server = socket.create_connection(("127.0.0.1", self._target))
                except OSError:
                    client.close()
                    continue
                self._sockets |= {client, server}
                for source, sink, answers in ((client, server, False), (server, client, True)):
                    threading.Thread(target=self._pass, args=(source, sink, answers), daemon=True).start()

    def _lose_answer(self, client: socket.socket) -> None:
        """Disconnect the client before the server receives the request, so that no response can arrive."""
        with suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)

    def _pass(self, source: socket.socket, sink: socket.socket, answers: bool) -> None:
        dropping = False
        with suppress(OSError):
            while data := source.recv(_CHUNK):
                dropping = dropping or (self.swallow_answers if answers else self.swallow_requests)
                if dropping or source in self._frozen:
                    self.swallowed.set()
                    continue
                if answers and self.delay:
                    time.sleep(self.delay)
                if not answers and self.barrier is not None and self.barrier in data:
                    self.barrier = None
                    self.swallowed.set()
                    break
                if not answers and self.trap is not None and self.trap in data:
                    self.trap = None
                    self.swallowed.set()
                    self._lose_answer(source)
                    sink.sendall(data)
                    return
                sink.sendall(data)
        for connection in (source, sink):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self._sockets.discard(source)
        self._frozen.discard(source)
        source.close()
