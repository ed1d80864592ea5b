"""Unknown environment variables cause a warning at startup; known ones never do."""

from __future__ import annotations

import logging
import re

import pytest

from tests.support.paths import ROOT
from tocsin.config.settings import load, parse_brokers, unknown


def test_misspelt_setting_is_warned_of_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("TOCSIN_HTTP_ALOW", "x")
    with caplog.at_level(logging.WARNING, logger="tocsin.config.settings"):
        load()
        load()
    assert [record.message for record in caplog.records] == [
        "setting_unknown: TOCSIN_HTTP_ALOW is not a known setting and has no effect: write TOCSIN_HTTP_ALLOW"
    ]


def test_dissimilar_variable_gets_no_suggestion() -> None:
    assert str(unknown("TOCSIN_COLOUR")).endswith("remove it; `tocsin help settings` lists the settings")


def test_every_variable_of_this_repository_is_known() -> None:
    files = [
        path
        for folder in ("platform", "beatshard", "tasks", "api", "cli", "compose", "examples", "ops", "tests/support", "tests/cli/dev")
        for path in (ROOT / folder).rglob("*")
        if path.suffix in {".py", ".yml", ".yaml", ".sh"}
    ]  # fmt: skip
    names = {name for path in files for name in re.findall(r"TOCSIN_[A-Z_]*[A-Z]", path.read_text())}
    assert len(names) > 30
    assert [
        warning for name in names - {"TOCSIN_X_FILE", "TOCSIN_POLICY"} if (warning := unknown(name))
    ] == []


@pytest.mark.parametrize(
    ("name", "value"),
    [("API_SERVICE_HOST", "10.0.0.1"), ("SERVICE_PORT_HTTP", "80"), ("PORT", "tcp://10.0.0.1:80"), ("API_PORT_80_TCP_PROTO", "tcp")],
)  # fmt: skip
def test_kubernetes_service_variables_cause_no_warning(name: str, value: str) -> None:
    assert unknown(f"TOCSIN_{name}", value) is None
    assert unknown("TOCSIN_PORT", "8000") is not None


@pytest.mark.parametrize(
    "url", ["amqps://broker//?ssl_ca_certs=/ca.pem", "redis://broker/0?socket_timeout=5"]
)
def test_parameter_of_the_broker_s_url_without_meaning_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match=r"parameter (ssl_ca_certs|socket_timeout) .* TOCSIN_BROKER_TLS"):
        parse_brokers(url)


@pytest.mark.parametrize("url", ["amqp://broker//?heartbeat=5", "rediss://broker/0?ssl_cert_reqs=required"])
def test_parameters_that_kombu_knows(url: str) -> None:
    assert parse_brokers(url) == [url]


def test_database_of_redis_is_a_number() -> None:
    assert parse_brokers("redis://broker") == ["redis://broker"]
    assert parse_brokers("rediss://broker/15") == ["rediss://broker/15"]
    with pytest.raises(ValueError, match="0/5 is not the number of a Redis database"):
        parse_brokers("redis://broker/0/5")
