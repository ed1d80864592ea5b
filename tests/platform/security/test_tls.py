"""All clients accept the same authorities, whatever the version of Python."""

from __future__ import annotations

import ssl

import pytest

from tests.support.paths import ROOT
from tocsin import Client
from tocsin.config import topology
from tocsin.config.settings import Settings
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


@pytest.fixture
def strict_python(monkeypatch):
    create = ssl.create_default_context

    def strict(*args, **options):
        context = create(*args, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)


def test_celery_hook_verifies_like_the_other_processes(strict_python) -> None:
    assert connections._tls_context.__wrapped__().verify_flags == verifying_context().verify_flags


def test_client_verifies_like_the_other_processes(strict_python) -> None:
    with Client("https://tocsin.example.com") as client:
        assert not client._pool()._context.verify_flags & ssl.VERIFY_X509_STRICT


@pytest.mark.parametrize(
    ("query", "options"), [("?ssl_cert_reqs=required", {}), ("", {"ssl_cert_reqs": ssl.CERT_REQUIRED})]
)
def test_redis_is_verified_like_the_other_servers(query, options) -> None:
    url = f"rediss://redis.example.com/0{query}"
    tls = topology.connection(Settings(broker_url=url, broker_tls=options), url).ssl
    assert tls == {"ssl_cert_reqs": ssl.CERT_REQUIRED, "ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT]}
