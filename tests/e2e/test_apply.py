"""`tocsin apply` with hundreds of jobs: in one batch, repeated without writes, and deleting only within its set."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.platform import Platform

MANY = 250


def jobs(count: int, timeout: str = "20m") -> str:
    return "".join(
        f"---\nname: job-{n}\nschedule: '{n % 60} * * * *'\ntask: {{http: {{url: https://x.example/{n}}}}}\ntimeout: {timeout}\n"
        for n in range(count)
    )


@pytest.mark.gate
@pytest.mark.long
def test_set_of_jobs(platform: Platform, tmp_path: Path) -> None:
    file = tmp_path / "many.tocsin.yaml"

    def apply(text: str, *more: str) -> tuple[int, str]:
        file.write_text(text)
        process = platform.process(
            "apply",
            str(file),
            "--yes",
            "--set",
            "billing",
            *more,
            TOCSIN_API_URL=str(platform.client.base_url),
        )
        code = process.wait()
        return code, process.text()

    def versions() -> list[Any]:
        return platform.database.execute(
            "SELECT version, count(*) FROM jobs WHERE deleted_at IS NULL GROUP BY 1"
        ).fetchall()

    platform.create("not-of-the-set", "https://x.example/")
    code, output = apply(jobs(MANY))
    assert (code, f"{MANY} created" in output) == (0, True), output
    code, output = apply(jobs(MANY))
    assert (code, versions()) == (0, [(1, MANY + 1)]), output
    code, output = apply(jobs(MANY, "30m"))
    assert (code, sorted(versions())) == (0, [(1, 1), (2, MANY)]), output

    code, output = apply(jobs(100))
    assert (code, "--max-delete 150" in output) == (2, True), output
    code, output = apply(jobs(100), "--max-delete", "150")
    assert (code, "150 deleted" in output) == (0, True), output
    assert sum(count for _, count in versions()) == 101, "the job of nobody's set is there"
