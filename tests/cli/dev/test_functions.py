"""`tocsin dev` keeps the jobs of functions in step with their module."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.dev.dev_process import Dev
from tocsin import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def module(**jobs: list[str]) -> str:
    """Return a module with a function for each keyword, whose job runs after those in the list."""
    lines = ["from tocsin import job"]
    for name, upstream in jobs.items():
        lines += [f"@job('@yearly', name={name!r}, after={upstream or None})", f"def {name}(): ..."]
    return "\n".join(lines)


@pytest.mark.gate
@pytest.mark.long
def test_job_of_a_removed_function_is_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOCSIN_FUNCTIONS", "chores")
    arguments = ("--no-sample", "--data", str(tmp_path / "data"))
    (tmp_path / "chores.py").write_text(
        module(kept=["needed"], needed=[], a=[], b=["a"], c=[], d=["e"], e=[])
    )
    others = {"elsewhere": "other.module.work", "second": "chores.kept", "typo": "chores.kpet"}
    with Dev(tmp_path, arguments) as dev, Client(dev.url) as client:
        for name, function in others.items():
            client.create_job({"name": name, "task": {"function": {"name": function}}})
        assert client.job("a").version == 1
    (tmp_path / "chores.py").write_text(module(kept=["needed"]))
    with Dev(tmp_path, arguments) as dev, Client(dev.url) as client:
        assert {job.name for job in client.jobs()} == {"kept", "needed", *others}
        assert "deleted the job a," in dev.process.text()
        assert (
            "kept the job needed, whose function was removed, because kept runs after" in dev.process.text()
        )
