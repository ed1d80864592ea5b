"""Releases of workflow code, and the order in which they get new work. Pure.

Releases replace each other if they have a workflow in the same pool, so applications that share a pool do not affect
each other. The one that was activated last is current; without any activation, the oldest one.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

RELEASE_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._+-]{0,63}$"
BUILT_IN = "tocsin."  # prefix of the workflows that every release has
REFRESH_SECONDS = 0.5  # longest time for which a worker does not know of an activation


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """Code that workers have registered under one name."""

    name: str
    pools: frozenset[str]
    functions: frozenset[str]  # of its workflows
    created_at: datetime
    activated_at: datetime | None
    workers: int  # in service
    sources: frozenset[str] = frozenset()  # see `workflows/sources`

    def overlaps(self, other: Release) -> bool:
        """Return whether both releases could execute the same workflow."""
        return bool(self.pools & other.pools and self.functions & other.functions)


class Releases:
    """All releases; `ranked` has the current ones before those that they replace."""

    def __init__(self, releases: Iterable[Release] = ()) -> None:
        self.ranked = sorted(releases, key=_rank)

    def get(self, name: str) -> Release | None:
        """Return the release of this name."""
        return next((release for release in self.ranked if release.name == name), None)

    def having(self, function: str, pool: str) -> list[Release]:
        """Return the releases that have a workflow in a pool, the current one first."""
        return [release for release in self.ranked if function in release.functions and pool in release.pools]

    def related(self, release: Release) -> list[Release]:
        """Return the releases of the same application, the current one first."""
        return [other for other in self.ranked if other is release or other.overlaps(release)]

    def is_current(self, release: Release) -> bool:
        """Return whether no other release replaces this one."""
        return self.related(release)[0] is release

    def is_upcoming(self, release: Release) -> bool:
        """Return whether this release is newer than the current one, and was never activated."""
        return release.activated_at is None and release.created_at > self.related(release)[0].created_at

    def fallback(self, name: str, function: str, pool: str) -> str | None:
        """Return the next release with workers, for a history that does not fit the release `name`."""
        names = [
            release.name for release in self.having(function, pool) if release.workers or release.name == name
        ]
        return next(iter(names[names.index(name) + 1 :]), None) if name in names else None

    def guardian(self, function: str, pool: str) -> str | None:
        """Return the release that is kept for workflows which began without one: the oldest with workers."""
        served = [release for release in self.having(function, pool) if release.workers]
        return min(served, key=lambda release: release.created_at).name if served else None


def _rank(release: Release) -> tuple[float, datetime]:
    return -release.activated_at.timestamp() if release.activated_at else 0, release.created_at
