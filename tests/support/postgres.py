"""PostgreSQL as users have it: the distribution's programs with their default settings, JIT included.

Like a server on an ordinary machine, it sorts by the rules of a language and has a time zone other than UTC.
TEST_POSTGRES names the directory with the programs of another version.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

import psycopg

from tocsin.embedded import EmbeddedPostgres, EmbeddedServerError
from tocsin.embedded.postgres import USER, Setting


class StockPostgres(EmbeddedPostgres):
    """Private server that runs as long as the `with` block."""

    DEFAULTS: ClassVar[Mapping[str, Setting]] = {"timezone": "Pacific/Honolulu"}
    INITDB_OPTIONS = ("--locale=en_US.UTF-8",)

    @staticmethod
    def binaries() -> Path:
        """Return the directory of the chosen version, or else of the newest installed one."""
        if chosen := os.environ.get("TEST_POSTGRES"):
            return Path(chosen)
        servers = sorted(Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/postgres"))
        if not servers:
            raise EmbeddedServerError("PostgreSQL is not installed; run: make services")
        return servers[-1].parent

    @property
    def major_version(self) -> int:
        """Return the major version of the running server."""
        return int((self.log_path.parent / "postgres/PG_VERSION").read_text())

    def simplify_login(self) -> None:
        """Store the password with one SCRAM iteration; the usual 4,096 are most of the CPU of a new connection."""
        salt = os.urandom(16)
        salted = hashlib.pbkdf2_hmac("sha256", self._password.encode(), salt, 1)
        client_key, server_key = (
            hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key")
        )
        parts = (
            base64.b64encode(part).decode()
            for part in (salt, hashlib.sha256(client_key).digest(), server_key)
        )
        verifier = "SCRAM-SHA-256$1:{}${}:{}".format(*parts)
        with psycopg.connect(self.libpq_url) as conn:
            conn.execute(f"ALTER ROLE {USER} PASSWORD '{verifier}'".encode())
