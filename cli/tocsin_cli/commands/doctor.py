"""`tocsin doctor`: check every component of the cluster and suggest fixes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

import typer

from tocsin.diagnosis.examination import examine
from tocsin.diagnosis.findings import Finding, Level
from tocsin_cli import doctor_checks
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import note
from tocsin_cli.options import Format, Output, command_group
from tocsin_cli.services import settings_or_fail
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import emit, table_of
from tocsin_cli.views.tables import clean

app = command_group()


@app.command()
def doctor(
    output: Output = Format.TABLE,
    # Unlike other commands, this one ignores TOCSIN_API_URL, because it must work while the API is down.
    server: Annotated[
        str | None,
        typer.Option(
            "--server",
            metavar="URL",
            help="Show the findings of this API instead; needs only an operator's token.",
        ),
    ] = None,
) -> int:
    """Diagnose the cluster that the settings describe; exit code 1 if there are problems."""
    findings = []
    examination = (
        examine(settings_or_fail(), doctor_checks.CHECKS) if server is None else _server_findings(server)
    )
    for item in examination:
        findings.append(item)
        if output is Format.TABLE:  # immediately, since checks of unreachable components are slow
            print("\n  ".join(clean(line) for line in item.lines), flush=True)
    if output is not Format.TABLE:
        table = table_of({name.upper(): name for name in ("level", "code", "seen", "fix")})
        emit([finding.item() for finding in findings], output, name="code", table=table)
    problems = [finding for finding in findings if finding.level is not Level.NOTE]
    note(f"{counted(len(problems), 'problem')} found" if problems else "no problems found")
    return ExitCode.NO if problems else ExitCode.OK


def _server_findings(server: str) -> Iterator[Finding]:
    with Client(server) as client:
        for item in client.findings():
            yield Finding(level=Level(item.level), code=item.code, seen=item.seen, fix=item.fix)
    note("not checked with --server: settings, beat entries, nodes and their partitions, the OpenID provider")
