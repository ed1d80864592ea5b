"""The limit of open files of a worker."""

from __future__ import annotations

import subprocess
import sys

import pytest

CODE = """
import resource, sys
from tocsin.config.settings import Settings
from tocsin_tasks.open_files import fit_slots
resource.setrlimit(resource.RLIMIT_NOFILE, (64, int(sys.argv[1])))
slots = fit_slots(Settings()).worker_slots
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], slots)
"""


@pytest.mark.parametrize(("hard", "expected"), [(2048, "1256 500"), (1024, "1024 384")])
def test_worker_raises_its_limit_or_takes_fewer_slots(hard, expected):
    result = subprocess.run(
        [sys.executable, "-c", CODE, str(hard)], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == expected
    assert ("uses only TOCSIN_WORKER_SLOTS=384" in result.stderr) == (hard == 1024)
