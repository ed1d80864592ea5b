"""Releases of workflow code, and the order in which they get work. Pure.

Releases replace each other if they have a workflow in the same pool for the same team, unless it comes from a library
that two applications share. The one that was activated last is current; without any activation, the oldest one.

`Releases.candidates` is the only rule for work that has no release yet: workers route by it, and the API derives from
it which releases are still needed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from tocsin.model.parameters import Parameters, is_sealed
from tocsin.model.served_teams import ServedTeams

RELEASE_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._+-]{0,63}$"
BUILT_IN = "tocsin."  # prefix of the workflows that every release has
REFRESH_SECONDS = 0.5  # longest time for which a worker does not know of an activation

StoredArguments = Mapping[str, Any]  # has `args` and `kwargs`


class Work(NamedTuple):
    """Workflows that the same releases can execute."""

    function: str
    pool: str
    team: str


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Release:
    """Code that workers have registered under one name."""

    name: str
    pools: frozenset[str]
    functions: frozenset[str]  # of its workflows
    created_at: datetime
    activated_at: datetime | None
    workers: int  # in service
    activities: frozenset[str] = frozenset()  # empty if 0.6.0 registered it
    sources: frozenset[str] = frozenset()  # see `workflows/team_code/sources`
    teams: ServedTeams = field(default_factory=ServedTeams)
    parameters: Mapping[str, Parameters] = field(default_factory=dict)  # empty if 0.4.0 registered it

    def overlaps(self, other: Release) -> bool:
        """Return whether both releases could execute the same workflow."""
        return bool(self.pools & other.pools and self.functions & other.functions) and self.teams.overlaps(
            other.teams
        )

    def is_other_application(self, other: Release) -> bool:
        """Return whether each release has a workflow and a module that the other lacks."""
        return all(
            own_names - other_names and other_names - own_names
            for own_names, other_names in ((self.functions, other.functions), (self.modules, other.modules))
        )

    @property
    def modules(self) -> frozenset[str]:
        """Modules that define its workflows and activities."""
        of_sources = frozenset(source.partition(":")[0] for source in self.sources)
        return of_sources or frozenset(function.rpartition(".")[0] for function in self.functions)

    def has(self, work: Work) -> bool:
        """Return whether this release can execute the work."""
        return work.function in self.functions and work.pool in self.pools and work.team in self.teams

    def misfit(self, function: str, values: StoredArguments) -> str | None:
        """Return why a workflow of this release would refuse its arguments or lose a part of them."""
        return self.parameters[function].misfit(values) if function in self.parameters else None

    def covers(self, other: Release, function: str) -> bool:
        """Return whether a workflow of this release takes all arguments that it takes in the `other` one."""
        if function not in self.parameters:
            return True
        return function in other.parameters and self.parameters[function].covers(other.parameters[function])


class Releases:
    """All releases; `ranked` has the current ones before those that they replace."""

    def __init__(self, releases: Iterable[Release] = ()) -> None:
        self.ranked = sorted(releases, key=_rank)

    def get(self, name: str) -> Release | None:
        """Return the release of this name."""
        return next((release for release in self.ranked if release.name == name), None)

    def having(self, work: Work) -> list[Release]:
        """Return the releases that can execute the work, the current one first."""
        return [release for release in self.ranked if release.has(work)]

    def related(self, release: Release) -> list[Release]:
        """Return the releases of the same application, the current one first."""
        return list(self._related(release))

    def _related(self, release: Release) -> Iterator[Release]:
        # A renamed module looks like another application, whose last release must not stay current without workers.
        for other in self.ranked:
            if other is release or (
                other.overlaps(release) and not (release.workers and other.is_other_application(release))
            ):
                yield other

    def is_current(self, release: Release) -> bool:
        """Return whether no other release replaces this one."""
        return next(self._related(release)) is release

    def is_upcoming(self, release: Release) -> bool:
        """Return whether this release is newer than the current one, and was never activated."""
        return release.activated_at is None and release.created_at > self.related(release)[0].created_at

    def candidates(self, work: Work, values: StoredArguments | None = None) -> Iterator[Release]:
        """Yield the releases that take the arguments: the current one, those with workers, and then the others.

        Arguments that no release takes are not old ones, so all releases are candidates for them.
        """
        having = self.having(work)
        ready = [r for r in having if r.workers or (r is having[0] and self.is_current(r))]
        stopped = [release for release in having if release not in ready]
        has_taker = False
        if values is not None and len(having) > 1:
            for release in (*ready, *(r for r in stopped if work.function in r.parameters)):
                if not release.misfit(work.function, values):
                    has_taker = True
                    yield release
        if not has_taker:
            yield from (*ready, *stopped)

    def needed_by(self, work: Work, values: StoredArguments) -> list[Release]:
        """Return the release that a start goes to; for encrypted arguments, all that it may go to."""
        candidates = self.candidates(work, values)
        if (first := next(candidates, None)) is None:
            return []
        if not is_sealed(values):
            return [first]
        return [
            first,
            *(other for other in candidates if other.workers and not first.covers(other, work.function)),
        ]

    def contested_functions(self) -> set[str]:
        """Return the functions of which a start may go to a release that is not current."""
        functions = set()
        for release in self.ranked:
            if (current := self.related(release)[0]) is not release:
                has_same_work = release.pools <= current.pools and (
                    release.teams == current.teams or not current.teams.is_restricted
                )
                functions |= {
                    function
                    for function in release.functions
                    if not (
                        has_same_work and function in current.functions and current.covers(release, function)
                    )
                }
        return functions

    def guardian(self, work: Work) -> str | None:
        """Return the release that is kept for workflows which began without one: the oldest with workers."""
        served = [release for release in self.having(work) if release.workers]
        return min(served, key=lambda release: release.created_at).name if served else None


def changed_modules(local: Collection[str], registered: Collection[str]) -> list[str]:
    """Return the modules of the `local` sources that a release has with another source."""
    unmatched = {source.partition(":")[0] for source in local if source not in registered}
    return sorted(unmatched & {source.partition(":")[0] for source in registered})


def _rank(release: Release) -> tuple[float, datetime]:
    return -release.activated_at.timestamp() if release.activated_at else 0, release.created_at
