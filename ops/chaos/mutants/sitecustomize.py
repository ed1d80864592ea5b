"""Startup hook for every process of a mutant cluster: injects the bug that CHAOS_MUTANT names.

The product has no hook for this. Mutants patch it from outside and fail if the patched code no longer exists, so
that a mutant cannot silently lose its effect.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from types import ModuleType

SHARE = 20  # one run in SHARE is dropped; the workload has only a few hundred
_TOCSIN = ("beatshard", "tocsin_tasks", "tocsin_cli")


def _replace(module: ModuleType, name: str, before: str, after: str) -> None:
    text = getattr(module, name)
    if before not in text:
        raise SystemExit(f"mutant: {module.__name__}.{name} has no {before!r}")
    setattr(module, name, text.replace(before, after))


def _patch(owner: object, name: str, replacement: object) -> None:
    if not hasattr(owner, name):
        raise SystemExit(f"mutant: {owner} has no {name}")
    setattr(owner, name, replacement)


def drop_trigger() -> None:
    """Advance one trigger in SHARE without creating its run."""
    from tocsin.store.transitions import creation

    condition = f"mod(abs(hashtext(job_id::text || fire::text)), {SHARE}) <> 0"
    before = "FROM ready WHERE fresh AND fire IS NOT NULL\n    ON CONFLICT DO NOTHING\n    RETURNING job_id"
    _replace(
        creation, "FIRE", before, before.replace("fire IS NOT NULL", f"fire IS NOT NULL AND {condition}")
    )


def fire_early() -> None:
    """Set the clock that selects due triggers one second ahead."""
    from tocsin.store.triggers import partitions, sql

    _replace(partitions, "CHECK_EPOCHS", "clock_timestamp()", "clock_timestamp() + interval '1 s'")
    _replace(
        sql,
        "LOOK_AHEAD",
        "(SELECT clock_timestamp())\n",
        "(SELECT clock_timestamp() + interval '1 s')\n",
    )


def old_epoch() -> None:
    """Let a node continue to fire partitions that it has lost, without epoch checks or self-fencing."""
    from beatshard.coordination import held_partitions
    from tocsin.store.triggers import partitions

    _replace(partitions, "CHECK_EPOCHS", " AND p.epoch = o.epoch", "")
    _replace(partitions, "SET_WATERMARKS", " AND p.epoch = o.epoch", "")
    retained: set[int] = set()
    cls = held_partitions.HeldPartitions
    held, release = cls.held, cls.release

    def hold_on(self: held_partitions.HeldPartitions) -> frozenset[int]:
        retained.update(held(self))
        return frozenset(retained)

    def let_go(self: held_partitions.HeldPartitions, partitions: Collection[int]) -> None:
        retained.difference_update(partitions)
        release(self, partitions)

    _patch(cls, "held", hold_on)
    _patch(cls, "release", let_go)
    _patch(cls, "surplus", lambda self: held(self) - self._view.assigned)


def no_republish() -> None:
    """Skip the search for the previous owner's unconfirmed runs after a takeover."""
    from tocsin.store.triggers import partitions

    _patch(partitions, "behind", lambda conn, owned: [])


def run_twice() -> None:
    """Insert each run a second time, one microsecond later."""
    from tocsin.store.transitions import creation

    before = "    SELECT partition_id, job_id, fire, CASE"
    twice = "    SELECT partition_id, job_id, fire + n * interval '1 us', CASE"
    _replace(creation, "FIRE", before, twice)
    _replace(
        creation,
        "FIRE",
        "FROM ready WHERE fresh AND fire IS NOT NULL\n    ON CONFLICT",
        "FROM ready CROSS JOIN generate_series(0, 1) n WHERE fresh AND fire IS NOT NULL\n    ON CONFLICT",
    )


def lose_retry() -> None:
    """Omit the retry trigger of a failed attempt."""
    from tocsin.store.transitions import attempts

    before = "FROM held, clock c WHERE status = 'scheduled'\n), dead"
    _replace(attempts, "FINISH", before, before.replace("'scheduled'", "'never'"))


def let_overlap() -> None:
    """Make the overlap policy admit every run."""
    from tocsin.model.policy import Admission
    from tocsin.store.triggers import overlap_firing

    _patch(
        overlap_firing,
        "admit",
        lambda limit, active, waiting, candidates, **_: [Admission.QUEUED for _ in candidates],
    )


def ignore_version() -> None:
    """Keep the old trigger after an edit, and fire it without checking the job version."""
    from tocsin.store.edits import job_edits
    from tocsin.store.jobs import sql as job_sql
    from tocsin.store.transitions import creation

    _replace(creation, "FIRE", "d.job_version = j.version AND NOT j.paused AND j.deleted_at IS NULL", "true")
    _replace(creation, "FIRE", "r.job_version < r.version OR ", "")
    original_next = job_edits.next_trigger
    _patch(
        job_edits,
        "next_trigger",
        lambda held, old, new: original_next(held, old, new) if held.trigger is None else None,
    )
    _replace(job_sql, "UPDATE", "i.fire_at IS NULL", "false")
    _patch(job_edits, "_remove_trigger", lambda conn, job: None)


def ignore_upstream() -> None:
    """Start a run with `after` in the next round, regardless of its upstream jobs."""
    from tocsin.model.upstream import UpstreamState

    _patch(UpstreamState, "missing", lambda self, *, any_outcome: None)


def take_all_slots() -> None:
    """Let one target take all slots of its tier."""
    from tocsin_tasks.execution import admission

    _patch(admission, "SLOTS_PER_FREE_SLOT", 1_000_000)


MUTANTS = {
    "drop-trigger": drop_trigger,
    "fire-early": fire_early,
    "old-epoch": old_epoch,
    "no-republish": no_republish,
    "run-twice": run_twice,
    "lose-retry": lose_retry,
    "let-overlap": let_overlap,
    "ignore-version": ignore_version,
    "ignore-upstream": ignore_upstream,
    "take-all-slots": take_all_slots,
}

_name = os.environ.get("CHAOS_MUTANT", "")
if _name and any(name in " ".join(sys.orig_argv) for name in _TOCSIN):
    MUTANTS[_name]()
