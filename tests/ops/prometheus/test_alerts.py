"""The alert rules: valid, each tested by promtool, each with a section in docs/operation/troubleshooting.md."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.support.paths import ROOT
from tests.support.services import PROMETHEUS

RULES = ROOT / "ops" / "prometheus" / "alerts.yml"
TESTS = ROOT / "ops" / "prometheus" / "alerts_test.yml"
PAGE = ROOT / "docs" / "operation/troubleshooting.md"


def _promtool(*arguments: str) -> str:
    done = subprocess.run(
        [PROMETHEUS.program("promtool"), *arguments],
        cwd=RULES.parent,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_promtool_is_content() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())
    assert f"{len(alerts)} rules found" in _promtool("check", "rules", RULES.name)
    _promtool("test", "rules", TESTS.name)


def test_every_alert_is_tested_raised_cleared_and_quiet() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())
    quiet, *sick = TESTS.read_text().split("- name: ")[1:]
    for alert in alerts:
        assert f"alertname: {alert}}}" in quiet
        assert re.search(rf"alertname: {alert}\n\s+exp_alerts", "".join(sick)), f"nothing raises {alert}"
        assert re.search(rf"exp_alerts.*alertname: {alert}}}", "".join(sick), re.DOTALL), (
            f"nothing clears {alert}"
        )


def test_alerts_and_their_sections_match() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())
    assert re.findall(r"runbook: (.+)", RULES.read_text()) == [f"tocsin help {alert}" for alert in alerts]
    assert sorted(re.findall(r"^### (Tocsin\w+)$", PAGE.read_text(), re.MULTILINE)) == sorted(alerts)
