"""The operator's policy file: accepted spellings and encodings, and the errors for others."""

from __future__ import annotations

from pathlib import Path

import pytest

from tocsin.errors import InvalidError
from tocsin.security.operator_policy import load_policy


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("yes", ["true", "yes", "on"])
def test_usual_spellings_and_encodings(tmp_path: Path, encoding: str, yes: str) -> None:
    file = tmp_path / "policy.yaml"
    text = (
        f"docker:\r\n  default: {{root: {yes}}}\r\nquotas:\r\n  contact: Jörg\r\n  default: {{jobs: 10}}\r\n"
    )
    file.write_bytes(text.encode(encoding))
    policy = load_policy(str(file))
    assert (policy.docker.default.root, policy.quotas.contact, policy.quotas.default.jobs) == (
        True,
        "Jörg",
        10,
    )


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (
            "quotas: {contact: Jörg}".encode("latin-1"),
            "line 1, column 1: is not UTF-8, but probably ISO-8859-1",
        ),
        (
            b"quotas: {default: {jobs: 1, jobs: 2}}",
            "duplicate key jobs (first on line 1); remove one of them",
        ),
        (b"quotas: {default: {jobs: 010}}", "#/quotas/default/jobs"),
        (b"quota: {}", "unknown field quota; write quotas instead"),
        (b"quotas: {}\n---\ndocker: {}", "has 2 documents"),
    ],
)
def test_mistakes_are_named(tmp_path: Path, raw: bytes, message: str) -> None:
    file = tmp_path / "policy.yaml"
    file.write_bytes(raw)
    with pytest.raises(InvalidError) as error:
        load_policy(str(file))
    assert message in str(error.value)
