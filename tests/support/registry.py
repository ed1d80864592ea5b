"""A private Docker registry that asks for a user and a password."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import REGISTRY

USER, PASSWORD = "billing", "pull-me-if-you-can"
_CONFIG = """
version: 0.1
storage: {{filesystem: {{rootdirectory: {place}/images}}, delete: {{enabled: true}}}}
http: {{addr: "127.0.0.1:{port}"}}
auth: {{htpasswd: {{realm: tests, path: {place}/users}}}}
"""


@contextmanager
def registry(place: Path) -> Iterator[str]:
    """Start a registry and yield its address, `127.0.0.1:PORT`; engines use plain HTTP for loopback."""
    program = REGISTRY.program()
    port = reserve_port()
    # The registry accepts only bcrypt, which crypt(3) supports on every Debian release.
    hashed = subprocess.run(
        ["perl", "-e", "print crypt($ARGV[0], '$2b$05$' . 'a' x 22)", PASSWORD],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    assert hashed.startswith("$2b$")
    (place / "users").write_text(f"{USER}:{hashed}\n")
    (place / "config.yml").write_text(_CONFIG.format(place=place, port=port))
    with Process([program, "serve", str(place / "config.yml")], name="registry") as process:
        process.wait_for_line("listening on")
        yield f"127.0.0.1:{port}"
