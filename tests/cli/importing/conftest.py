"""Fixture that imports a text through the command line, and loads the written files as `apply` does."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import Cli
from tocsin.model.job import JobDocument
from tocsin_cli.files.jobfile import load

HOST = ("--tz", "Europe/Berlin", "--pool", "db-1")


@dataclass(frozen=True)
class Report:
    """Rows of an import, its jobs in the order of the rows, and the bytes of its files."""

    code: int
    rows: list[dict[str, Any]]
    jobs: list[JobDocument]
    files: dict[str, bytes]
    directory: Path
    err: str

    @property
    def results(self) -> list[str]:
        return [row["result"] for row in self.rows]

    @property
    def details(self) -> list[str]:
        return [row["detail"] for row in self.rows]


Import = Callable[..., Report]


@pytest.fixture
def run_import(cli: Cli, tmp_path: Path) -> Import:
    """Provide a function that imports `--from` paths, or a `text` that is saved under `name`."""
    numbers = count()

    def call(*arguments: str, text: str | bytes | None = None, name: str = "source") -> Report:
        directory = tmp_path / f"jobs-{next(numbers)}"
        if text is not None:
            source = tmp_path / name
            source.parent.mkdir(exist_ok=True, parents=True)
            source.write_bytes(text.encode() if isinstance(text, str) else text)
            arguments += ("--from", str(source))
        result = cli("import", *arguments, str(directory), "-o", "json")
        assert result.code in (0, 1), result.err
        rows = json.loads(result.out)
        files = {file.name: file.read_bytes() for file in directory.iterdir()}
        jobs = {}
        if files:
            loaded = load([str(directory)], environment={})
            assert loaded.findings == []
            jobs = {entry.name: entry.job for entry in loaded.jobs}
        ordered_jobs = [jobs.pop(row["job"]) for row in rows if row["job"]]
        assert jobs == {}
        return Report(result.code, rows, ordered_jobs, files, directory, result.err)

    return call
