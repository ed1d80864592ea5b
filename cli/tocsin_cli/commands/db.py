"""`tocsin db`: upgrade and check the schema of every shard."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.options import Format, ResultOutput, command_group
from tocsin_cli.services import check_databases, revision_of, settings_or_fail
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Item, emit_result

if TYPE_CHECKING:
    from tocsin.store.shards import Shard

app = command_group("Upgrade and check the database schema.")


@app.command("upgrade")
def upgrade_all(
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="List the migrations that would run, and change nothing.")
    ] = False,
    output: ResultOutput = None,
) -> None:
    """Upgrade every shard to the latest schema. Safe to repeat and to run concurrently."""
    settings = settings_or_fail()
    from tocsin.store.schema.migrate import pending, upgrade
    from tocsin.store.shards import first_shard

    check_databases(settings)
    rows: list[Item] = []
    for shard in settings.shards.shards:
        declared = bool(shard.direct_url)
        with _as_failure(shard, settings.database_schema):
            if dry_run:
                migrations = pending(shard.direct, declared_direct=declared)
                for revision, description in migrations:
                    _add_row(rows, output, shard=shard.name, revision=revision, description=description)
                note(f"migrations that would run in shard {shard.name}: {len(migrations)}")
            else:
                partitions = shard.partitions()
                days = settings.days_ahead
                upgrade(shard.direct, partitions=partitions, days_ahead=days, declared_direct=declared)
                _add_row(rows, output, shard=shard.name, revision=_revision(shard))
    if not dry_run:
        first_shard.record(settings.shards)
    emit_result(rows, output, name="shard")


def _add_row(rows: list[Item], output: Format | None, **row: str | None) -> None:
    """Collect a row. Without an output format it is printed immediately, since the next shard may take long."""
    rows.append(row)
    if output is None:
        print("\t".join(value or "empty" for value in row.values()))


@contextmanager
def _as_failure(shard: Shard, schema: str) -> Iterator[None]:
    """Translate the errors of an upgrade."""
    import psycopg
    from sqlalchemy.exc import DBAPIError

    from tocsin.store.schema.migrate import LockedError, NotOwnerError
    from tocsin.store.shards.connections import DIRECT_URL_FIX, PooledError
    from tocsin.store.shards.faults import cause_of

    try:
        yield
    except (DBAPIError, psycopg.Error, NotOwnerError) as error:
        cause = cause_of(error)
        if isinstance(cause, psycopg.OperationalError):
            raise _unreachable(shard, error) from None
        if not isinstance(cause, (psycopg.errors.InsufficientPrivilege, NotOwnerError)):
            raise
        raise Failure(
            f"the database user may not change the schema: {str(cause).splitlines()[0]}",
            exit_code=ExitCode.INVALID,
            code="role_not_owner",
            fix=f"connect as the owner of the schema; if there is none yet: CREATE SCHEMA {schema} AUTHORIZATION role"
            if schema
            else "connect as the owner of the database, or as a member of its group",
        ) from None
    except PooledError as error:
        raise Failure(str(error), exit_code=ExitCode.INVALID, code="pooled", fix=DIRECT_URL_FIX) from None
    except LockedError as error:
        raise Failure(
            str(error),
            exit_code=ExitCode.CONFLICT,
            code="locked",
            fix="end that transaction (the oldest xact_start in pg_stat_activity) or wait; then upgrade again",
        ) from None


@app.command("check")
def check(output: ResultOutput = None) -> int:
    """Check the schema of every shard. Exit code 1 if a shard has an older schema than this release."""
    settings = settings_or_fail()
    from tocsin.store.schema.migrate import head, is_newer

    behind = 0
    rows: list[Item] = []
    for shard in settings.shards.shards:
        revision = _revision(shard)
        _add_row(rows, output, shard=shard.name, revision=revision)
        behind += revision != head() and not is_newer(revision)
    emit_result(rows, output, name="shard")
    if behind:
        subject = f"{behind} of {counted(len(rows), 'shard')} {'is' if behind == 1 else 'are'}"
        note(f"{subject} behind schema {head()}: run `tocsin db upgrade`")
    return ExitCode.NO if behind else ExitCode.OK


def _revision(shard: Shard) -> str | None:
    import psycopg

    try:
        return revision_of(shard)
    except psycopg.Error as error:
        raise _unreachable(shard, error) from None


def _unreachable(shard: Shard, error: Exception) -> Failure:
    from tocsin.store.shards.faults import remedy

    return Failure(
        f"the database of partitions {shard.name} cannot be reached",
        exit_code=ExitCode.UNREACHABLE,
        code="shard_unavailable",
        where=str(error).splitlines()[0][:200],
        fix=remedy(str(error)),
    )
