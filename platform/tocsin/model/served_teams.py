"""Teams whose runs a worker executes (`TOCSIN_TEAMS`). Its release and its Celery app belong to the same teams."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from tocsin.model.access import TEAM_PATTERN

ALL_TEAMS = "*"


@dataclass(frozen=True, slots=True)
class ServedTeams:
    """Set of teams. Without `names` it contains every team."""

    names: frozenset[str] = frozenset()

    @classmethod
    def parse(cls, text: str) -> ServedTeams:
        """Return the teams of the setting. Raises ValueError."""
        names = frozenset(filter(None, map(str.strip, text.split(","))))
        if names != {ALL_TEAMS} and (
            invalid := sorted(name for name in names if not re.fullmatch(TEAM_PATTERN, name))
        ):
            raise ValueError(
                f"{invalid[0][:40]!r} is not a valid team; write billing,shop, or only * for all"
            )
        return cls(names)

    @classmethod
    def of(cls, column: Iterable[str] | None) -> ServedTeams:
        """Return the teams of a stored value."""
        return cls(frozenset(column or ()))

    @property
    def column(self) -> list[str] | None:
        """Value to store."""
        return sorted(self.names) or None

    @property
    def is_restricted(self) -> bool:
        """Whether any team is left out."""
        return bool(self.names) and ALL_TEAMS not in self.names

    def __contains__(self, team: str) -> bool:
        return team in self.names or not self.is_restricted

    def overlaps(self, other: ServedTeams) -> bool:
        """Return whether a team is in both sets."""
        return bool(self.names & other.names) or not (self.is_restricted and other.is_restricted)
