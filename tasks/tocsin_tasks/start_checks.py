"""Checks before a worker starts in an application. `tocsin worker` waits or restarts itself instead."""

from __future__ import annotations

import psycopg

from tocsin.errors import WorkerError
from tocsin.store.schema import revisions
from tocsin.store.shards import connect, first_shard
from tocsin_tasks.app import TocsinApp
from tocsin_tasks.workflows import hash_seed


def check(app: TocsinApp) -> None:
    """Raise WorkerError if the worker could not work."""
    if app.settings.workflow_modules and not app.catalog.has_only_activities and not hash_seed.is_fixed():
        raise WorkerError(
            "workflows need a fixed hash seed, so that sets have the same order on every worker: "
            f"set {hash_seed.VARIABLE}={hash_seed.SEED} in the environment before Python starts"
        )
    _check_database(app)
    if app.settings.has_broker:
        _check_broker(app)


def _check_database(app: TocsinApp) -> None:
    shards = app.settings.shards
    try:
        with connect(shards.shards[0].url) as conn:
            revision = revisions.current(conn)
    except psycopg.Error as error:
        reason = " ".join(str(error).split())
        raise WorkerError(f"the database cannot be reached ({reason}): check TOCSIN_DATABASE_URL") from None
    except revisions.ForeignDatabaseError as error:
        raise WorkerError(f"{error}: {error.fix}") from None
    if revision is None or revision < revisions.head():
        raise WorkerError("the database lacks the tables of this version: run `tocsin db upgrade`")
    if problem := first_shard.problem(shards):
        raise WorkerError(f"{problem}: {first_shard.FIX}")


def _check_broker(app: TocsinApp) -> None:
    with app.connection_for_read() as connection:
        try:
            connection.ensure_connection(
                max_retries=len(app.settings.broker_urls), interval_start=0, interval_step=0
            )
            app.declare(connection)
        except Exception as error:  # each transport has its own classes
            raise WorkerError(
                f"the broker {connection.as_uri()} cannot be used ({error}): check TOCSIN_BROKER_URL"
            ) from None
