"""Directories of the repository."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DATA = ROOT / "tests/data"
APPS = ROOT / "tests/apps"  # the PYTHONPATH of processes that load the sample apps and workflows
