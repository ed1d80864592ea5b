"""Plugin that leaves out the tests whose service is missing, or that need root or Linux, and reports them in one line.

With CI or TEST_OMIT_NOTHING in the environment, these tests fail instead.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Generator

import psutil
import pytest

from tests.support import services
from tests.support.services import (
    OMIT_NOTHING,
    MissingServiceError,
    NeedsLinuxError,
    NeedsRootError,
    is_replaced,
)

_REASON = "needs "
_ROOT = NeedsRootError.name
_REPLACEABLE = (services.POSTGRES, services.RABBITMQ)


def pytest_configure() -> None:
    # With CI set, pytest compares long values line by line, which takes a quarter of an hour for 20,000 numbers.
    if os.environ.pop("CI", "") not in ("", "0", "false"):
        os.environ[OMIT_NOTHING] = "1"


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if not psutil.LINUX and (item.get_closest_marker("linux") or item.get_closest_marker("root")):
        raise NeedsLinuxError("This test needs Linux")
    if item.get_closest_marker("root") and os.geteuid() != 0:
        raise NeedsRootError("This test needs root")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    error = call.excinfo and call.excinfo.value
    report = yield
    if isinstance(error, MissingServiceError | NeedsLinuxError | NeedsRootError):
        if os.environ.get(OMIT_NOTHING):
            report.longrepr = str(error)
        else:
            report.outcome, report.longrepr = "skipped", (str(item.path), 0, _REASON + error.name)
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reasons = [report.longrepr[2] for report in terminalreporter.stats.get("skipped", ())]
    needs = [reason.removeprefix(_REASON) for reason in reasons if reason.startswith(_REASON)]
    if not needs:
        return
    line = f"Left out {len(needs)} {'test' if len(needs) == 1 else 'tests'} for lack of {', '.join(sorted(set(needs)))}"
    if replaced := [service.name for service in _REPLACEABLE if is_replaced(service)]:
        line += f"; the servers of `tocsin dev` replaced {' and '.join(replaced)}"
    remedies = []
    if replaced or set(needs) - {_ROOT, NeedsLinuxError.name}:
        how = "run `make services`, or install" if shutil.which("apt-get") else "install"
        remedies.append(f"{how} the programs in docs/internals/testing.md#services")
    if _ROOT in needs:
        remedies.append("run the tests as root")
    if NeedsLinuxError.name in needs:
        remedies.append("run the tests on Linux")
    terminalreporter.line(f"{line}. To include them, {', and '.join(remedies)}.", yellow=True)
