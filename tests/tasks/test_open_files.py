"""The limit of open files of a worker."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tocsin.config.settings import Settings

CODE = """
import resource, sys
from tocsin.config.settings import Settings
from tocsin_tasks.open_files import fit_slots
resource.setrlimit(resource.RLIMIT_NOFILE, (64, int(sys.argv[1])))
settings = fit_slots(Settings())
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], settings.worker_slots, settings.slots_per_target)
"""


@pytest.mark.parametrize(
    ("hard", "expected"), [(8192, "4256 2000 500"), (2048, "2048 896 500"), (1024, "1024 384 500")]
)
def test_worker_raises_its_limit_or_takes_fewer_slots(hard, expected):
    result = subprocess.run(
        [sys.executable, "-c", CODE, str(hard)], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == expected
    assert ("uses only TOCSIN_WORKER_SLOTS=384" in result.stderr) == (hard == 1024)


def test_operator_who_sets_the_slots_gets_no_limit_of_500_for_a_host():
    assert Settings(worker_slots=4000).slots_per_target == 0
