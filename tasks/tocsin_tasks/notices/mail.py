"""E-mail by SMTP with the standard library. Blocks: call it in a thread.

A password is only sent over an encrypted connection. Failures become the same reasons as those of HTTP calls:
temporary ones (4xx, no connection) are retried, a refusal (5xx) is final.
"""

from __future__ import annotations

import smtplib
import ssl
from collections.abc import Sequence
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import format_datetime, make_msgid
from typing import Any

from tocsin import clock
from tocsin.config.mail_settings import MailServer
from tocsin.model.policy import Failure
from tocsin.model.status import Reason
from tocsin_tasks.execution.outcome import Outcome, failed

_SUBJECT = 150  # characters


def mail_of(sender: str, recipients: Sequence[str], body: dict[str, Any]) -> EmailMessage:
    """Return the e-mail for a message. Those with the same key form one thread in mail programs."""
    mail = EmailMessage()
    subject = " ".join(str(body["text"]).split())
    mail["Subject"] = subject if len(subject) <= _SUBJECT else subject[: _SUBJECT - 1] + "…"
    mail["From"] = Address("tocsin", addr_spec=sender)
    mail["To"] = [Address(addr_spec=recipient) for recipient in recipients]
    mail["Date"] = format_datetime(clock.now())
    domain = sender.rpartition("@")[2]
    mail["Message-ID"] = make_msgid(domain=domain)
    mail["References"] = f"<{body['key']}@{domain}>"
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(f"{body['text']}\n")
    return mail


def send(
    server: MailServer, mail: EmailMessage, timeout: float, context: ssl.SSLContext | None = None
) -> Outcome:
    """Send an e-mail; if the server refuses only some recipients, the run succeeds and its error names them."""
    context = context or ssl.create_default_context()
    try:
        with _connect(server, timeout, context) as smtp:
            if not server.tls:
                smtp.ehlo()
                if smtp.has_extn("starttls"):
                    smtp.starttls(context=context)
                elif server.user:
                    return failed(Reason.REFUSED, f"{server.host} offers no encryption for the password")
            if server.user:
                smtp.login(server.user, server.password)
            refusals = smtp.send_message(mail)
    except smtplib.SMTPRecipientsRefused as error:
        return _refused(server, *next(iter(error.recipients.values())))
    except smtplib.SMTPResponseException as error:
        return _refused(server, error.smtp_code, error.smtp_error)
    except (smtplib.SMTPException, OSError) as error:
        problem = "timed out" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return failed(Reason.CONNECTION, f"{server.host}: {problem}")
    errors = [
        f"not sent to {address}: {_refused(server, *reply).error}" for address, reply in refusals.items()
    ]
    return Outcome(error="; ".join(errors) or None)


def _connect(server: MailServer, timeout: float, context: ssl.SSLContext) -> smtplib.SMTP:
    if server.tls:
        return smtplib.SMTP_SSL(server.host, server.port, timeout=timeout, context=context)
    return smtplib.SMTP(server.host, server.port, timeout=timeout)


def _refused(server: MailServer, code: int, text: bytes | str) -> Outcome:
    """Return the failure for a reply of the server; 5xx is final."""
    reply = text.decode(errors="replace") if isinstance(text, bytes) else text
    reason = Reason.REFUSED if code >= 500 else Reason.CONNECTION
    return Outcome(
        failure=Failure(reason=reason), error=f"{server.host} replied {code} {' '.join(reply.split())}"
    )
