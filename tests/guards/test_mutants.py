"""Every mutant of `make chaos-mutants` still applies to the code, and has a trial."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

# Mutants change the same statements, so each one is applied in a fork of its own.
_APPLY = """
import os, runpy, sys
import beatshard.node, tocsin.store.edits.job_edits
from chaos.mutate import MUTANTS

patches = runpy.run_path("chaos/mutants/sitecustomize.py")["MUTANTS"]
assert patches.keys() == {mutant.name for mutant in MUTANTS if mutant.name}
for name, patch in patches.items():
    if not os.fork():
        patch()
        os._exit(0)
    print(name, os.wait()[1], flush=True)
"""


@pytest.mark.linux
def test_every_mutant_applies() -> None:
    command = [sys.executable, "-c", f"import sys; sys.path.append('..')\n{_APPLY}"]
    result = subprocess.run(command, cwd=ROOT / "ops", capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert {line.split()[1] for line in result.stdout.splitlines()} == {"0"}
