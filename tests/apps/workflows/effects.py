"""Ledger of the effects of test workflows: a file for each workflow, to which workers and tests append lines."""

from __future__ import annotations

import os
from pathlib import Path


class Ledger:
    """Effects of the workflow with this tag, in their order."""

    def __init__(self, tag: str, folder: Path | None = None) -> None:
        self._path = (folder or Path(os.environ["LEDGER_FOLDER"])) / tag

    def add(self, line: str) -> None:
        with self._path.open("a") as file:
            file.write(f"{line}\n")

    def lines(self) -> list[str]:
        return self._path.read_text().splitlines() if self._path.exists() else []

    def fix(self) -> None:
        """End the outages of this workflow, and deploy its corrected code."""
        self._path.with_suffix(".fixed").touch()

    @property
    def is_fixed(self) -> bool:
        return self._path.with_suffix(".fixed").exists()
