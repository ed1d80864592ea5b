"""TLS contexts that verify servers in the same way on every version of Python."""

from __future__ import annotations

import ssl


def verifying_context(*, ca_file: str | None = None, ca: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts only the given authority, or else those of the system (or SSL_CERT_FILE)."""
    context = ssl.create_default_context(cafile=ca_file or None, cadata=ca)
    # The strict check is Python's default, and many older authorities fail it.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
