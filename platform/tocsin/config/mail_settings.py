"""Settings for notifications by e-mail, which API and workers need."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from email.utils import parseaddr
from typing import Literal
from urllib.parse import unquote, urlsplit

from pydantic import Field, SecretStr, field_validator
from pydantic_settings import BaseSettings

_PORTS = {"smtp": 25, "smtps": 465}
_EXAMPLE = "write smtp://mail.example.com or smtps://user:password@mail.example.com:465"


@dataclass(frozen=True, slots=True, kw_only=True)
class MailServer:
    """Address of an SMTP server. `tls`: encrypted from the beginning."""

    host: str
    port: int
    tls: bool
    user: str
    password: str
    starttls: str = "auto"
    ca_file: str = ""


def parse_mail_server(url: str) -> MailServer:
    """Parse `smtp://` (STARTTLS if the server has it) or `smtps://`. Raises ValueError, without the password."""
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise ValueError(f"it is not a valid URL; {_EXAMPLE}") from None
    if parts.scheme not in _PORTS or not parts.hostname or parts.path not in ("", "/") or parts.query:
        raise ValueError(f"it is not the URL of an SMTP server; {_EXAMPLE}")
    return MailServer(
        host=parts.hostname,
        port=port or _PORTS[parts.scheme],
        tls=parts.scheme == "smtps",
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
    )


class MailSettings(BaseSettings):
    """Mail server and allowed recipients."""

    smtp_url: SecretStr = Field(
        SecretStr(""),
        description="SMTP server for notifications: `smtp://host:port` (with STARTTLS if the server has it) or "
        "`smtps://user:password@host`. Empty: no e-mail.",
    )
    smtp_starttls: Literal["auto", "required", "off"] = Field(
        "auto",
        description="STARTTLS with `smtp://`: `auto` uses it if the server has it, `required` sends nothing without "
        "it, and `off` suits a local relay.",
    )
    smtp_ca: str = Field(
        "",
        description="Path of a PEM file with the authority of the server's certificate. Empty: the system's.",
    )
    mail_from: str = Field(
        "tocsin@localhost", description="Sender of these e-mails: an address, or `Name <address>`."
    )
    mail_domains: str = Field(
        "",
        description="Domains to which channels may send e-mail, separated by commas: `example.com`. Empty: none.",
    )

    @field_validator("smtp_url")
    @classmethod
    def _check_server(cls, value: SecretStr) -> SecretStr:
        if url := value.get_secret_value():
            try:
                parse_mail_server(url)
            except ValueError as error:
                raise ValueError(f"TOCSIN_SMTP_URL: {error}") from None
        return value

    @field_validator("mail_from")
    @classmethod
    def _check_sender(cls, sender: str) -> str:
        if not sender.isprintable() or not re.fullmatch(r"[!-?A-~]+@[!-?A-~]+", parseaddr(sender)[1]):
            raise ValueError(
                f"TOCSIN_MAIL_FROM: {sender!r} is not a valid sender; write it like Scheduler <tocsin@example.com>"
            )
        return sender

    @property
    def mail_server(self) -> MailServer | None:
        """Return the SMTP server; None if there is none."""
        url = self.smtp_url.get_secret_value()
        return (
            replace(parse_mail_server(url), starttls=self.smtp_starttls, ca_file=self.smtp_ca)
            if url
            else None
        )

    @property
    def allowed_mail_domains(self) -> frozenset[str]:
        """Return the allowed domains in lower case."""
        return frozenset(name.strip().lower() for name in self.mail_domains.split(",") if name.strip())
