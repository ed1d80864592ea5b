"""All clients accept the same authorities, whatever the version of Python."""

from __future__ import annotations

import ssl

import pytest

from tests.support.paths import ROOT
from tocsin.security.tls import verifying_context
from tocsin_tasks.celery_tasks.tracking import connections


def test_strict_default_of_python_3_13_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    default = ssl.create_default_context()
    default.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: default)
    context = verifying_context()
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_no_other_module_makes_a_context() -> None:
    sources = [
        path
        for root in ("platform", "tasks", "api", "beatshard", "cli")
        for path in (ROOT / root).rglob("*.py")
    ]
    assert [path.name for path in sources if "create_default_context" in path.read_text()] == [
        "tls.py",
        "connections.py",
    ]


def test_celery_hook_verifies_like_the_other_processes(monkeypatch) -> None:
    create = ssl.create_default_context

    def strict(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    assert connections._tls_context.__wrapped__().verify_flags == verifying_context().verify_flags
