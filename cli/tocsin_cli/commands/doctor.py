"""`tocsin doctor`: check every component of the cluster and suggest fixes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

import typer

from tocsin.diagnosis.examination import examine
from tocsin.diagnosis.findings import Finding, Level
from tocsin_cli import doctor_checks
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import note
from tocsin_cli.options import Format, Output
from tocsin_cli.services import settings_or_fail

app = typer.Typer(rich_markup_mode=None, add_completion=False)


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
    from tocsin_cli.views.emit import emit
    from tocsin_cli.views.tables import clean

    findings = []
    examination = (
        examine(settings_or_fail(), doctor_checks.CHECKS) if server is None else _server_findings(server)
    )
    for item in examination:
        findings.append(item)
        if (
            output is Format.TABLE
        ):  # print each finding immediately, since checks of unreachable components are slow
            print("\n  ".join(clean(line) for line in item.lines), flush=True)
    if output is not Format.TABLE:
        emit([finding.item() for finding in findings], output, name="code", table=_table)
    problems = [finding for finding in findings if finding.level is not Level.NOTE]
    count = len(problems)
    note(f"{count} problem{'' if count == 1 else 's'} found" if problems else "no problems found")
    return ExitCode.NO if problems else ExitCode.OK


def _server_findings(server: str) -> Iterator[Finding]:
    with Client(server) as client:
        for item in client.findings():
            yield Finding(level=Level(item.level), code=item.code, seen=item.seen, fix=item.fix)
    note("not checked with --server: settings, beat entries, nodes and their partitions, the OpenID provider")


def _table(findings: Sequence[dict[str, str]], wide: bool) -> tuple[Sequence[str], Sequence[Sequence[str]]]:
    """Return the table for `-o wide`, with one line per finding."""
    columns = ("level", "code", "seen", "fix")
    return [name.upper() for name in columns], [[finding[name] for name in columns] for finding in findings]
