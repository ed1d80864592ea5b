"""`activity.once`: a transaction in the application's database that commits once over all attempts of an activity.

The transaction first inserts the step's key into `tocsin_steps`. An overlapping attempt waits on that primary key,
and a later one finds the row with the result. A `with` block cannot skip its body, so two rules protect the data: a
transaction that finds the row is always rolled back, and so is one whose body has not read `step.done`.

A step that its workflow has given up must not commit after a compensation has looked at the data. So a step takes a
shared lock of its workflow before its commit, and then asks tocsin whether it is still needed. Each step begins by
waiting for the holders of that lock, in a transaction of its own, because a snapshot may be older than the wait.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import cache
from typing import Any, Self, overload

from tocsin.config.variables import read_variable
from tocsin.transactions import Database, TransactionError, adapt
from tocsin.workflows import codec
from tocsin.workflows.activity_context import ActivityCancelled, current
from tocsin.workflows.errors import PermanentError
from tocsin.workflows.values import data

# Index: tocsin_steps_pkey.
_INSERT = "INSERT INTO tocsin_steps (key) VALUES (%(key)s) ON CONFLICT DO NOTHING RETURNING key"
_READ = "SELECT result FROM tocsin_steps WHERE key = %(key)s"
_LOCK = "hashtext('tocsin_steps'), hashtext(%(workflow)s)"
_AWAIT_COMMITS = f"SELECT pg_advisory_xact_lock({_LOCK})"
_STORE = f"""UPDATE tocsin_steps SET result = %(result)s WHERE key = %(key)s
RETURNING pg_advisory_xact_lock_shared({_LOCK})"""
_OTHER_ARGUMENTS = (
    "this step of activity.once was committed with other arguments before the repair: restore them and reset the "
    "workflow again, or commit it a second time with `tocsin workflow reset --event N`"
)
_NOT_NEEDED = "the step was rolled back, because its workflow no longer waits for this activity"


class _Rollback(Exception):
    """Request to roll back the transaction of a step that an earlier attempt has committed."""


class Step[R]:
    """Context manager that `activity.once` returns, for `with` or `async with`."""

    def __init__(self, connection: Any, result_type: Any, name: str) -> None:
        context = current("activity.once")
        self._connection = connection
        self._name = name
        self._names = context.step_names
        # Each set of arguments that a repair gives to the activity has its own row.
        suffixes = ["" if variant == context.variants[0] else f"#{variant}" for variant in context.variants]
        keys = [f"{context.step_prefix}{context.info.run_id}{suffix}/{name}" for suffix in suffixes or [""]]
        self._key = keys[-1]
        self._other_keys = set(keys) - {keys[-1]}
        self._workflow = context.info.workflow_id.partition("/")[0]  # a parent may compensate for its child
        self._is_needed = context.is_needed
        self._annotated = _returning(result_type)
        self._is_done = self._is_checked = False
        self._json: Any = None

    @property
    def done(self) -> bool:
        """Whether an earlier attempt has committed this step. The block must then do nothing."""
        self._is_checked = True
        return self._is_done

    @property
    def result(self) -> R:
        """Result of the attempt that commits the step. Set it in the block; later attempts cannot replace it."""
        result: R = data.result_of(self._annotated, data.fresh(self._json))
        return result

    @result.setter
    def result(self, value: R) -> None:
        if not self._is_done:
            self._json = data.pack_result(self._annotated, value, is_public=False)

    def __enter__(self) -> Self:
        self._sync_block = self._transaction()
        self._sync_block.__enter__()
        return self

    def __exit__(self, *exception: Any) -> None:
        self._sync_block.__exit__(*exception)

    async def __aenter__(self) -> Self:
        self._async_block = self._async_transaction()
        await self._async_block.__aenter__()
        return self

    async def __aexit__(self, *exception: Any) -> None:
        await self._async_block.__aexit__(*exception)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        with self._guarded(is_async=False) as database:
            with database.begin():
                database.execute(_AWAIT_COMMITS, workflow=self._workflow)
            with database.begin():
                for key in self._other_keys:
                    if database.execute(_READ, key=key):
                        raise PermanentError(_OTHER_ARGUMENTS)
                if not database.execute(_INSERT, key=self._key):
                    self._restore(database.execute(_READ, key=self._key))
                yield
                database.execute(_STORE, key=self._key, result=self._stored_result(), workflow=self._workflow)
                if self._is_needed and not self._is_needed().result():
                    raise ActivityCancelled(_NOT_NEEDED)

    @asynccontextmanager
    async def _async_transaction(self) -> AsyncIterator[None]:
        # The codec runs in a thread, because it may wait for a key service.
        with self._guarded(is_async=True) as database:
            async with database.begin():
                await database.execute(_AWAIT_COMMITS, workflow=self._workflow)
            async with database.begin():
                for key in self._other_keys:
                    if await database.execute(_READ, key=key):
                        raise PermanentError(_OTHER_ARGUMENTS)
                if not await database.execute(_INSERT, key=self._key):
                    await asyncio.to_thread(self._restore, await database.execute(_READ, key=self._key))
                yield
                result = await asyncio.to_thread(self._stored_result)
                await database.execute(_STORE, key=self._key, result=result, workflow=self._workflow)
                if self._is_needed and not await asyncio.wrap_future(self._is_needed()):
                    raise ActivityCancelled(_NOT_NEEDED)

    @contextmanager
    def _guarded(self, *, is_async: bool) -> Iterator[Database]:
        """Refuse a misuse, which no retry can correct, and reserve the step's name unless the step fails."""
        if self._name in self._names:
            raise PermanentError(
                f'this activity already has a step named {self._name!r}: give each one its own name="…"'
            )
        try:
            database = adapt(self._connection, is_async=is_async)
        except TransactionError as error:
            raise PermanentError(str(error)) from None
        if database.in_transaction():
            raise PermanentError(
                "activity.once begins and commits its own transaction, but the connection already has one: "
                "move the earlier statements into the block, and remove a surrounding atomic() or begin()"
            )
        self._names.add(self._name)
        try:
            with suppress(_Rollback):
                yield database
        except BaseException:
            self._names.remove(self._name)
            raise

    def _restore(self, rows: Sequence[Sequence[Any]]) -> None:
        if rows[0][0] is None:
            raise PermanentError(
                "an earlier attempt committed inside the block of activity.once, so the step may be incomplete: "
                "remove that commit()"
            )
        self._json = _codec().open(json.loads(rows[0][0]))
        self._is_done = True

    def _stored_result(self) -> str:
        """Return the result to commit, or raise the exception that rolls the transaction back."""
        if self._is_done:
            raise _Rollback
        if not self._is_checked:
            raise PermanentError(
                "the block of activity.once did not read step.done, so it was rolled back: "
                "put its work under `if not step.done:`"
            )
        try:
            data.result_of(self._annotated, data.fresh(self._json))
        except ValueError as error:
            raise PermanentError(f"the step was rolled back: set a valid step.result ({error})") from None
        return json.dumps(_codec().seal(self._json))


@overload
def once[R](connection: Any, result_type: type[R], *, name: str = "") -> Step[R]: ...
@overload
def once(connection: Any, result_type: Any = ..., *, name: str = "") -> Step[Any]: ...
def once(connection: Any, result_type: Any = Any, *, name: str = "") -> Step[Any]:
    """Return a transaction that commits exactly once, however often the activity is attempted.

        with activity.once(connection, int) as step:
            if not step.done:
                step.result = Payment.objects.create(order_id=order).id
        return step.result

    `connection` is one of psycopg, SQLAlchemy or Django without an open transaction. Without `result_type` the
    result is plain JSON. `name` distinguishes several steps of one activity. See docs/guides/transactions.md.
    """
    return Step(connection, result_type, name)


def _returning(result_type: Any) -> Callable[[], Any]:
    """Return a function with this return annotation, so that a step's result is converted like an activity's."""

    def annotated() -> Any: ...

    annotated.__annotations__ = {"return": result_type}
    return annotated


def _codec() -> codec.Values:
    return _load_codec(read_variable("TOCSIN_WORKFLOW_CODEC") or "")


@cache
def _load_codec(name: str) -> codec.Values:
    return codec.load(name, strict=True)
