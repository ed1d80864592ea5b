"""E-mail by SMTP with the standard library. Blocks: call it in a thread.

A password is only sent over an encrypted connection. Failures become the same reasons as those of HTTP calls:
temporary ones (4xx, no connection) are retried, a refusal (5xx) is final.
"""

from __future__ import annotations

import base64
import smtplib
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from email.header import Header
from email.message import Message
from email.mime.text import MIMEText
from email.utils import format_datetime, formataddr, make_msgid, parseaddr
from typing import Any, NamedTuple

from tocsin import clock
from tocsin.config.mail_settings import MailServer
from tocsin.model.status import Reason
from tocsin.security.tls import verifying_context
from tocsin_tasks.execution.outcome import (
    Failed,
    Succeeded,
    failed,
)

_Refusals = Mapping[str, tuple[int, bytes]]  # code and text of the server's reply, by recipient


class MailResult(NamedTuple):
    """Outcome of sending; `deferred` are the recipients to try again if others have received the e-mail."""

    outcome: Succeeded | Failed
    deferred: Sequence[str] = ()


def mail_of(sender: str, recipients: Sequence[str], body: Mapping[str, Any]) -> Message:
    """Return the e-mail for a message. Those with the same key form one thread in mail programs."""
    # Not EmailMessage, which would decode a subject that looks like an encoded word, and obey its line breaks.
    mail = MIMEText(f"{body['text']}\n", "plain", "utf-8")
    mail["Subject"] = Header(body["title"], "utf-8", header_name="Subject")  # type: ignore[assignment]
    name, address = parseaddr(sender)
    mail["From"] = formataddr((name or "tocsin", address))
    mail["To"] = ", ".join(recipients)
    mail["Date"] = format_datetime(clock.now())
    domain = address.rpartition("@")[2]
    mail["Message-ID"] = make_msgid(domain=domain)
    mail["References"] = f"<{body['key']}@{domain}>"
    mail["Auto-Submitted"] = "auto-generated"
    return mail


def send(server: MailServer, mail: Message, recipients: Sequence[str], timeout: float) -> MailResult:
    """Send an e-mail; if the server refuses only some recipients, the run succeeds and its error names them."""
    try:
        refusals = _transmit(server, mail, recipients, timeout)
    except smtplib.SMTPRecipientsRefused as error:
        return MailResult(_failure(server, *min(error.recipients.values())))  # 4xx comes before 5xx
    except smtplib.SMTPResponseException as error:
        return MailResult(_failure(server, error.smtp_code, error.smtp_error))
    except smtplib.SMTPNotSupportedError as error:
        return MailResult(failed(Reason.REFUSED, f"{server.host}: {error}"))
    except ssl.SSLCertVerificationError as error:
        fix = "set TOCSIN_SMTP_CA, or TOCSIN_SMTP_STARTTLS=off for a local relay"
        return MailResult(failed(Reason.CONNECTION, f"{server.host}: {error.verify_message}; {fix}"))
    except OSError as error:
        problem = "timed out" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return MailResult(failed(Reason.CONNECTION, f"{server.host}: {problem}"))
    errors = (
        f"not sent to {address}: {_failure(server, *reply).error}" for address, reply in refusals.items()
    )
    deferred = [address for address, (code, _) in refusals.items() if code < 500]
    return MailResult(Succeeded(error="; ".join(errors) or None), deferred)


def _transmit(server: MailServer, mail: Message, recipients: Sequence[str], timeout: float) -> _Refusals:
    context = verifying_context(ca_file=server.ca_file)
    with closing(_connect(server, timeout, context)) as smtp:
        smtp.ehlo_or_helo_if_needed()
        if not server.tls:
            if server.starttls != "off" and smtp.has_extn("starttls"):
                smtp.starttls(context=context)
                smtp.ehlo()
            elif server.user:
                raise smtplib.SMTPNotSupportedError("no encryption for the password")
            elif server.starttls == "required":
                raise smtplib.SMTPNotSupportedError("no STARTTLS, which TOCSIN_SMTP_STARTTLS requires")
        if server.user:
            _log_in(smtp, server.user, server.password)
        refusals = smtp.send_message(mail, to_addrs=recipients)
        with suppress(OSError):  # the server has accepted the e-mail
            smtp.quit()
    return refusals


def _connect(server: MailServer, timeout: float, context: ssl.SSLContext) -> smtplib.SMTP:
    if server.tls:
        return smtplib.SMTP_SSL(server.host, server.port, timeout=timeout, context=context)
    return smtplib.SMTP(server.host, server.port, timeout=timeout)


def _log_in(smtp: smtplib.SMTP, user: str, password: str) -> None:
    if (user + password).isascii():
        smtp.login(user, password)
        return
    # smtplib only sends ASCII, but the mechanism PLAIN is defined for UTF-8 (RFC 4616).
    code, reply = smtp.docmd("AUTH", "PLAIN " + base64.b64encode(f"\0{user}\0{password}".encode()).decode())
    if code != 235:
        raise smtplib.SMTPAuthenticationError(code, reply)


def _failure(server: MailServer, code: int, text: bytes | str) -> Failed:
    """Return the failure for a reply of the server; 5xx is final."""
    reply = text.decode(errors="replace") if isinstance(text, bytes) else text
    reason = Reason.REFUSED if code >= 500 else Reason.CONNECTION
    return failed(reason, f"{server.host} replied {code} {' '.join(reply.split())}")
