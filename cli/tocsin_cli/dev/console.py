"""Output of the dev server: the banner, and the warnings and errors of its children.

A child's line is printed if its level is at least WARNING, or with `--verbose`. Lines without a level, such as those
of a traceback, have the level of the previous line, but those of the worker are always printed: they include what
activities print. With `--log-format json` every line is a JSON object.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sys
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import psycopg

from tocsin.embedded import EmbeddedPostgres
from tocsin.store.shards.day_ranges import scan
from tocsin_cli.dev.samples import CANARY

_LEVEL = re.compile(r"\b(DEBUG|INFO|WARNING|ERROR|CRITICAL)\b")
_LOUD = frozenset({"WARNING", "ERROR", "CRITICAL"})
_NAME_WIDTH = 7
# Scans all runs, which is fast enough on a developer's machine.
_COUNT = """
SELECT r.status, count(*) FROM runs r JOIN jobs j USING (partition_id, job_id)
WHERE j.name <> %s AND r.created_at >= pg_postmaster_start_time() AND ON_DAYS(r.scheduled_at)
GROUP BY r.status
"""


@dataclass(slots=True)
class Console:
    """Console output: the banner on stdout, everything else on stderr."""

    verbose: bool
    as_json: bool
    _levels: dict[str, str] = field(default_factory=dict)

    def forward(self, name: str, line: str) -> None:
        """Print a child's line if it is important enough."""
        level = self._level(name, line)
        is_printed_by_user = name == "worker" and not _LEVEL.search(line[:80])
        if line and (self.verbose or level in _LOUD or is_printed_by_user):
            self.line(name, level, line)

    def line(self, name: str, level: str, text: str) -> None:
        """Print a log line."""
        if self.as_json:
            text = json.dumps({"component": name, "level": level, "message": text}, ensure_ascii=False)
            print(text, file=sys.stderr, flush=True)
        else:
            print(f"{name:<{_NAME_WIDTH}}| {text}", file=sys.stderr, flush=True)

    def step(self, text: str) -> None:
        """Print a message only with `--verbose`."""
        if self.verbose:
            self.line("dev", "INFO", text)

    def info(self, text: str) -> None:
        """Print a message."""
        self.line("dev", "INFO", text)

    def banner(self, banner: Banner) -> None:
        """Print the banner when the dev server is ready."""
        print(banner.as_json() if self.as_json else banner.text(), flush=True)

    def _level(self, name: str, line: str) -> str:
        match = _LEVEL.search(line[:80])
        if match:
            self._levels[name] = match[1]
        elif line.startswith("Traceback"):
            self._levels[name] = "ERROR"
        elif not line.startswith((" ", "\t")) and self._levels.get(name) != "ERROR":
            self._levels[name] = "INFO"
        return self._levels.get(name, "INFO")


@dataclass(frozen=True, slots=True, kw_only=True)
class Banner:
    """Summary of the running dev server and first commands."""

    version: str
    seconds: float
    api: str
    target: str
    wanted_port: int
    port: int
    data: Path | None
    samples: tuple[str, ...]
    celery_app: str = ""
    activation_script: Path | None = None

    def text(self) -> str:
        """Return the banner as text."""
        data = (
            f"stored in {self.data}"
            if self.data
            else "temporary, removed on exit  →  keep it with --data DIR"
        )
        lines = [
            f"tocsin {self.version} dev · ready in {self.seconds:.1f} s",
            f"  API      {self.api}      Docs  /docs",
            f"  Console  {self.api}/ui/",
            f"  Target   {self.target}      called by the sample jobs",
            "  Running  PostgreSQL, broker, API, 1 scheduler node, 1 worker",
            f"  Data     {data}",
            "  Egress   HTTP jobs can call loopback and public addresses; allow others with TOCSIN_HTTP_ALLOW",
        ]
        if self.port != self.wanted_port:
            lines.append(f"  Port     {self.wanted_port} is in use, so the API uses {self.port}")
        if self.celery_app:
            lines.append(f"  Celery   beat of {self.celery_app}, which sends to the broker of that app")
        if self.samples:
            lines.append(f"  Jobs     {', '.join(self.samples)}")
        if self.activation_script:
            lines.append(f"First . {shlex.quote(str(self.activation_script))}")
        if self.port != 7420:
            lines.append(f"First export TOCSIN_API_URL={self.api}")
        job = (
            "tocsin job run hello --wait"
            if self.samples
            else f"tocsin job create hello --url {self.target}/hello"
        )
        lines += [
            "Try   tocsin job list" if self.celery_app else f"Try   {job}      ·   tocsin job list",
            "For development only: no authentication, loopback only.",
        ]
        return "\n".join(lines)

    def as_json(self) -> str:
        """Return the banner as a JSON object."""
        body = {
            "event": "ready",
            "version": self.version,
            "seconds": round(self.seconds, 3),
            "api": self.api,
            "console": f"{self.api}/ui/",
            "target": self.target,
            "data": str(self.data) if self.data else None,
            "samples": list(self.samples),
        }
        return json.dumps(body)


def activation_script() -> Path | None:
    """Return the script that gives a second terminal the command `tocsin`; None if every shell has it."""
    script = Path(sys.prefix, "bin", "activate")
    command = shutil.which("tocsin")
    is_linked = (
        command is not None and Path(command).parent != script.parent == Path(command).resolve().parent
    )
    return script if script.exists() and not is_linked else None


def since_start(postgres: EmbeddedPostgres) -> str:
    """Return a summary such as `stopped; runs: 12 succeeded, 1 failed`."""
    counts: Counter[str] = Counter()
    try:
        with psycopg.connect(postgres.libpq_url, connect_timeout=2) as connection:
            for status, count in scan(
                connection, lambda days: connection.execute(days.bind(_COUNT), [CANARY])
            ):
                counts[status] += count
    except psycopg.Error:  # the database has already stopped
        return "stopped"
    return "stopped; runs: " + (
        ", ".join(f"{count} {status}" for status, count in sorted(counts.items())) or "none"
    )
