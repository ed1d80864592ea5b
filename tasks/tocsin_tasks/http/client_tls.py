"""TLS for tasks that have a client certificate or trust certificates of their own.

Tasks with equal certificates share one context, so that their connections are reused.

OpenSSL reads certificates from files only. The file is in memory where the system supports that (Linux), otherwise it
is a temporary file that only this user can read.
"""

from __future__ import annotations

import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache

from tocsin.errors import TocsinError
from tocsin.security.tls import verifying_context


class BadCertificateError(TocsinError):
    """Error: a secret does not contain a valid certificate or the matching key."""

    code = "certificate"


def new_context(ca: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts `ca` only, or the system's authorities (or SSL_CERT_FILE)."""
    context = verifying_context(ca=ca)
    context.set_alpn_protocols(["http/1.1"])
    return context


@lru_cache(256)
def client_context(certificate: str | None, key: str | None, ca: str | None) -> ssl.SSLContext:
    """Return the context for these PEM texts. Raises BadCertificateError, whose message contains none of them."""
    try:
        context = new_context(ca)
    except ssl.SSLError, ValueError:
        raise BadCertificateError("the secret of tls.ca does not contain PEM certificates") from None
    if certificate and key:
        with _file(f"{certificate}\n{key}\n") as path:
            try:
                context.load_cert_chain(path, password=_no_password)
            except ssl.SSLError, ValueError:
                message = (
                    "the secrets of tls.certificate and tls.key do not contain a PEM certificate and its key"
                )
                raise BadCertificateError(message) from None
    return context


@lru_cache(64)
def extended_context(ca: str) -> ssl.SSLContext:
    """Return a context that trusts `ca` in addition to the system's authorities. Raises BadCertificateError."""
    context = client_context.__wrapped__(None, None, ca)
    context.load_default_certs()
    return context


def _no_password() -> str:
    """Refuse keys with a password, for which OpenSSL would ask on the terminal."""
    raise ValueError("the key has a password")


@contextmanager
def _file(text: str) -> Iterator[str]:
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create("client-certificate")
        try:
            os.write(descriptor, text.encode())
            yield f"/proc/self/fd/{descriptor}"
        finally:
            os.close(descriptor)
    else:
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(text)
            file.flush()
            yield file.name
