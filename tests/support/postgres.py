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

from tests.support.services import ENGLISH_LOCALE, LOCALE, POSTGRES, MissingServiceError
from tocsin.embedded import EmbeddedPostgres
from tocsin.embedded.postgres import USER, Setting


class StockPostgres(EmbeddedPostgres):
    """Private server that runs as long as the `with` block."""

    DEFAULTS: ClassVar[Mapping[str, Setting]] = {"timezone": "Pacific/Honolulu"}
    INITDB_OPTIONS = (f"--locale={LOCALE}",)

    @staticmethod
    def binaries() -> Path:
        """Return the directory of the chosen version, or else of the newest installed one."""
        return POSTGRES.program().parent

    def _command(self, program: str) -> list[str | Path]:
        command = super()._command(program)
        if not ENGLISH_LOCALE.is_available():
            raise MissingServiceError(ENGLISH_LOCALE.name)
        return (
            ["env", f"LOCPATH={ENGLISH_LOCALE.home}", *command] if ENGLISH_LOCALE.home.exists() else command
        )


def major_version(server: EmbeddedPostgres) -> int:
    """Return the major version of a running server."""
    return int((server.log_path.parent / "postgres/PG_VERSION").read_text())


def simplify_login(server: EmbeddedPostgres) -> None:
    """Store the password with one SCRAM iteration; the usual 4,096 are most of the CPU of a new connection."""
    with psycopg.connect(server.libpq_url) as conn:
        salt = os.urandom(16)
        salted = hashlib.pbkdf2_hmac("sha256", conn.info.password.encode(), salt, 1)
        client_key, server_key = (
            hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key")
        )
        parts = (
            base64.b64encode(part).decode()
            for part in (salt, hashlib.sha256(client_key).digest(), server_key)
        )
        verifier = "SCRAM-SHA-256$1:{}${}:{}".format(*parts)
        conn.execute(f"ALTER ROLE {USER} PASSWORD '{verifier}'".encode())
