"""SMTP server on a free loopback port that stores the e-mails it accepts.

Implements enough of RFC 5321 for real clients: EHLO, STARTTLS, AUTH PLAIN, MAIL, RCPT, DATA, RSET, NOOP, QUIT.
"""

from __future__ import annotations

import base64
import socketserver
import ssl
import threading
from dataclasses import dataclass, field
from email import message_from_bytes, policy
from email.message import EmailMessage
from typing import Any, Self

from tests.support.patience import PATIENCE


@dataclass
class MailServer:
    """SMTP server; a context manager."""

    refusals: dict[str, str] = field(default_factory=dict)  # replies to RCPT instead of 250, by address
    quit_reply: str = "221 bye"
    tls: ssl.SSLContext | None = None  # for STARTTLS
    mails: list[EmailMessage] = field(default_factory=list)
    recipients: list[str] = field(default_factory=list)
    logins: list[tuple[str, str]] = field(default_factory=list)
    _came: threading.Condition = field(default_factory=threading.Condition)
    _server: socketserver.ThreadingTCPServer | None = None

    @property
    def port(self) -> int:
        assert self._server is not None
        return int(self._server.server_address[1])

    @property
    def url(self) -> str:
        return f"smtp://127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        mailbox: MailServer = self

        class Handler(_Handler):
            server_state = mailbox

        socketserver.ThreadingTCPServer.allow_reuse_address = True
        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.shutdown()
        self._server.server_close()

    def accept(self, content: bytes) -> None:
        with self._came:
            self.mails.append(message_from_bytes(content, policy=policy.default))
            self._came.notify_all()

    def wait_for(self, count: int) -> list[EmailMessage]:
        """Wait for at least `count` e-mails and return all of them."""
        with self._came:
            assert self._came.wait_for(lambda: len(self.mails) >= count, PATIENCE), (
                f"{len(self.mails)} e-mails"
            )
            return list(self.mails)


class _Handler(socketserver.StreamRequestHandler):
    server_state: MailServer

    def handle(self) -> None:
        self._say("220 mail.test ESMTP")
        while raw := self.rfile.readline():
            line = raw.decode().strip()
            verb, _, rest = line.partition(" ")
            if verb.upper() == "QUIT":
                self._say(self.server_state.quit_reply)
                return
            self._answer(verb.upper(), rest)

    def finish(self) -> None:
        super().finish()
        self.request.close()  # the server only knows the socket without TLS

    def _answer(self, verb: str, rest: str) -> None:
        state = self.server_state
        if verb == "EHLO":
            starttls = "250-STARTTLS\r\n" if state.tls else ""
            self._say(f"250-mail.test\r\n{starttls}250 AUTH PLAIN")
        elif verb == "STARTTLS" and state.tls:
            self._say("220 go on")
            self.rfile.close()
            self.request = state.tls.wrap_socket(self.request, server_side=True)
            self.setup()
        elif verb == "AUTH":
            _, user, password = base64.b64decode(rest.partition(" ")[2]).decode().split("\0")
            state.logins.append((user, password))
            self._say("235 welcome")
        elif verb == "RCPT" and (reply := state.refusals.get(rest[4:-1])):
            self._say(reply)
        elif verb == "DATA":
            self._say("354 go on")
            lines: list[Any] = []
            for line in self.rfile:
                if line.rstrip(b"\r\n") == b".":
                    break
                lines.append(line.removeprefix(b"."))
            state.accept(b"".join(lines))
            self._say("250 kept")
        else:
            if verb == "RCPT":
                state.recipients.append(rest[:3].upper() + rest[3:])  # `TO:` in any case
            self._say("250 ok")

    def _say(self, text: str) -> None:
        self.wfile.write(f"{text}\r\n".encode())
