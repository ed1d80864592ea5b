"""Move a range of partitions to another shard while everything runs.

1. Runs that ended a while ago are copied while writes continue.
2. The fence: the range's epochs are raised and its rows in `shard_moves` get a lease, in one transaction; triggers
   on the tables refuse writes while the lease lasts. Creating them waits for the writers in progress, so nothing
   changes after that. A thread renews the lease, and stops after `max_pause`.
3. The rest is copied.
4. The switch, one commit in the source, possible only while the lease lasts. Before it the source has the
   partitions, after it the target has them.
5. The target is informed (`partition_locations.OPEN`); any process that learns of the switch does the same.
6. The old rows are deleted, in batches. The triggers stay: they refuse writes of processes with an outdated map.

A mover that dies before the switch leaves a lease that expires, and a copy that is never read; the next move deletes
it first. A mover that dies after the switch leaves old rows, which the next call for the same range deletes.

Weaknesses: until `max_pause` is over, the range can be neither fired nor written. After a connection error during the
switch its outcome is unknown until the source is asked again.
"""

from __future__ import annotations

import contextlib
import threading
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import psycopg

from tocsin.clock import monotonic
from tocsin.errors import TocsinError
from tocsin.store.moves import sql
from tocsin.store.moves.copying import Rows, clean, copy_past, copy_rest, drop_fences, raise_fence
from tocsin.store.shards import Shard, ShardMap, partition_locations
from tocsin.store.shards.connections import (
    DIRECT_URL_FIX,
    DirectConnection,
    PooledError,
    connect,
    connect_direct,
)

Report = Callable[[str], None]
GRACE = timedelta(seconds=10)  # time for workers to find their runs in the new shard
# Seconds until old rows are deleted, because reads that began before the switch still need them.
SETTLE = 10.0
_SESSION = {"idle_in_transaction_session_timeout": "15min", "statement_timeout": "0"}
_CHECK = "check the shards with `tocsin cluster shard list`"


class MoveError(TocsinError):
    """Move that cannot be made, or was aborted; the partitions are where they were."""

    code = "shard_move"

    def __init__(self, detail: str, fix: str) -> None:
        super().__init__(detail)
        self.fix = fix


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Partitions to move, with durations in seconds."""

    source: Shard
    target: Shard
    first: int
    last: int
    lease: float = 10.0
    max_pause: float = 60.0
    settle: float = SETTLE

    @property
    def range(self) -> dict[str, int]:
        return {"first": self.first, "last": self.last}


@dataclass(slots=True, kw_only=True)
class MoveResult:
    """Result of a move. `pause`: seconds in which the range could not be written."""

    rows: dict[str, int] = field(default_factory=dict)
    pause: float = 0.0
    deleted: int = 0


def nothing(_: str) -> None:
    """Ignore a progress message."""


def move(shards: ShardMap, plan: Plan, *, say: Report = nothing, reached: Report = nothing) -> MoveResult:
    """Move the partitions. `say` receives progress messages, `reached` the name of each step (for crash tests).

    Raises MoveError (nothing has changed), psycopg.Error (the map tells where the partitions are).
    """
    mover = _Mover(shards, plan, say, reached)
    try:
        return mover.run()
    finally:
        mover.close()


class _Mover:
    def __init__(self, shards: ShardMap, plan: Plan, say: Report, reached: Report) -> None:
        self._shards = shards
        self._plan = plan
        self._say = say
        self._reached = reached
        self._id = uuid.uuid4()
        self._done = MoveResult()
        self._source = open_direct(plan.source)
        self._target = open_direct(plan.target)

    def run(self) -> MoveResult:
        self._prepare()
        rows = Rows(self._source, self._target, self._plan.first, self._plan.last, self._done.rows)
        self._expect()
        clean(self._target, self._plan.first, self._plan.last)
        cut = copy_past(rows)
        self._say(f"copied {self._done.rows.get('runs', 0)} ended runs")
        self._reached("move-past-copied")
        begun = monotonic()
        try:
            self._fence(rows, cut)
        except BaseException:
            self._give_up()
            raise
        self._reached("move-switched")
        self._learn()
        self._done.pause = monotonic() - begun
        for conn in (self._source, self._target):
            conn.execute("SELECT pg_notify('tocsin', '')")
        self._say(f"switched; the range could not be written for {self._done.pause:.2f} s")
        self._reached("move-opened")
        self._done.deleted = finish(self._shards, self._plan, self._source, self._target)
        return self._done

    def close(self) -> None:
        for conn in (self._source, self._target):
            # Released explicitly: the server may notice the closed connection only after the next move has started.
            with contextlib.suppress(psycopg.Error):
                conn.execute(sql.UNLOCK)
            conn.close()

    def _learn(self) -> None:
        for conn, shard in ((self._source, self._plan.source), (self._target, self._plan.target)):
            partition_locations.learn(conn, self._shards, shard)

    def _prepare(self) -> None:
        for conn, shard in ((self._source, self._plan.source), (self._target, self._plan.target)):
            row = conn.execute(sql.TRY_LOCK).fetchone()
            if row is None or not row[0]:
                raise MoveError(
                    f"another move is in progress in shard {shard.name}, or the removal of old runs",
                    "wait until it has ended",
                )
        self._learn()
        if self._identity(self._plan.source) == self._identity(self._plan.target):
            raise MoveError(
                "the two databases have the same identity, because one is a copy of the other",
                "in the database without jobs run: UPDATE shard_identity SET identity = gen_random_uuid()",
            )
        if any(self._shards.shard_of(p) != self._plan.source for p in self._partitions):
            raise MoveError("the partitions are no longer in the source", _CHECK)

    @property
    def _partitions(self) -> list[int]:
        return list(range(self._plan.first, self._plan.last + 1))

    def _identity(self, shard: Shard) -> uuid.UUID:
        report = self._shards.report_of(shard)
        assert report is not None, "it was asked"
        return report.identity

    def _expect(self) -> None:
        """Mark the range in the target as located elsewhere, so that the copy is not read before the switch."""
        partitions = self._partitions
        args = {
            "source": self._identity(self._plan.source),
            "partitions": partitions,
            "generations": [self._shards.generation_of(p) for p in partitions],
        }
        with self._target.transaction():
            if len(self._target.execute(sql.EXPECT, args).fetchall()) != len(partitions):
                raise MoveError(
                    "the target already has some of these partitions",
                    _CHECK,
                )

    @property
    def _args(self) -> dict[str, Any]:
        lease = timedelta(seconds=self._plan.lease)
        return {**self._plan.range, "mover": self._id, "lease": lease}

    def _fence(self, rows: Rows, cut: str) -> None:
        """Copy the rest and switch, while the range cannot be written."""
        self._take_lease()
        keeper = LeaseKeeper(self._plan.source.direct, self._args, self._plan.lease / 4, self._plan.max_pause)
        keeper.thread.start()
        try:
            raise_fence(self._source, self._plan.first, self._plan.last)
            self._reached("move-fenced")
            copy_rest(rows, cut, GRACE)
            self._reached("move-copied")
            self._switch()
        finally:
            keeper.stop()

    def _take_lease(self) -> None:
        expected = len(self._partitions)
        with self._source.transaction():
            self._source.execute(sql.BYPASS)
            raised = self._source.execute(sql.RAISE_EPOCHS, self._plan.range).fetchall()
            args = {**self._args, "target": self._identity(self._plan.target)}
            leased = self._source.execute(sql.TAKE_LEASE, args).fetchall()
            if len(leased) != expected:
                raise MoveError(
                    f"{expected - len(leased)} of the partitions are being moved by another process",
                    f"try again in {self._plan.lease:g} s",
                )
            if len(raised) != expected:
                raise MoveError("the source lacks rows of `partitions`", "run `tocsin db upgrade`")

    def _switch(self) -> None:
        expected = len(self._partitions)
        with self._source.transaction():
            self._source.execute(sql.LOCK_LEASE, self._args)
            if len(self._source.execute(sql.SWITCH, self._args).fetchall()) != expected:
                raise MoveError(
                    f"the copy was not ready within the lease, or within {self._plan.max_pause:g} s",
                    "move a smaller range, or set a longer --max-pause",
                )

    def _give_up(self) -> None:
        """Unblock the source immediately instead of when the lease expires. Has no effect after the switch."""
        try:
            self._source.rollback()
            self._source.execute(sql.GIVE_UP_LEASE, self._args)
            drop_fences(self._source)
        except psycopg.Error:
            self._say("the source could not be reached; it accepts writes again when the lease expires")


def finish(shards: ShardMap, plan: Plan, source: DirectConnection, target: DirectConnection) -> int:
    """Delete the old rows when no read can need them any more, and the fences that are no longer needed."""
    partition_locations.learn(source, shards, plan.source)
    partition_locations.learn(target, shards, plan.target)
    if any(shards.shard_of(p) != plan.target for p in range(plan.first, plan.last + 1)):
        raise MoveError("the partitions are not in the target", _CHECK)
    threading.Event().wait(plan.settle)
    deleted = clean(source, plan.first, plan.last)
    drop_fences(target)
    return deleted


def finish_again(shards: ShardMap, plan: Plan) -> int:
    """Finish a move that died after its switch; `plan.source` is the shard with old rows."""
    source = open_direct(plan.source)
    target = open_direct(plan.target)
    try:
        _mark_moved(shards, plan, source)
        return finish(shards, plan, source, target)
    finally:
        source.close()
        target.close()


def _mark_moved(shards: ShardMap, plan: Plan, source: DirectConnection) -> None:
    """Make a source that was restored to a moment before the move refuse the range again."""
    partitions = [p for (p,) in source.execute(sql.UNMARKED, plan.range) if shards.shard_of(p) == plan.target]
    if partitions and (target := shards.report_of(plan.target)):
        generations = [shards.generation_of(p) for p in partitions]
        source.execute(
            sql.EXPECT, {"source": target.identity, "partitions": partitions, "generations": generations}
        )
        raise_fence(source, plan.first, plan.last)


def open_direct(shard: Shard) -> DirectConnection:
    """Open a connection with a session for a move. Raises MoveError behind a pooler."""
    try:
        return connect_direct(shard, session=_SESSION, is_long_work=True)
    except PooledError:
        raise MoveError(f"shard {shard.name} is only reachable through a pooler", DIRECT_URL_FIX) from None


class LeaseKeeper:
    """Thread that renews the lease every `interval` seconds until it is stopped, fails, or `longest` seconds passed.

    It never renews an expired lease (see `sql`). When it fails, the lease expires and the switch is refused.
    """

    def __init__(self, url: str, args: dict[str, Any], interval: float, longest: float) -> None:
        self._url = url
        self._args = args
        self._interval = interval
        self._longest = longest
        self._stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name="move-lease", daemon=True)

    def stop(self) -> None:
        """Stop renewing; waits for a renewal in progress."""
        self._stopping.set()
        self.thread.join()

    def _run(self) -> None:
        end = monotonic() + self._longest
        try:
            with connect(self._url) as conn:
                while not self._stopping.wait(self._interval) and monotonic() < end:
                    if not renew(conn, self._args):
                        return
        except psycopg.Error:
            return


def renew(conn: psycopg.Connection[Any], args: dict[str, Any]) -> bool:
    """Extend the lease; return False when it has expired."""
    with conn.transaction():
        conn.execute(sql.LOCK_LEASE, args)
        return bool(conn.execute(sql.RENEW_LEASE, args).fetchall())
