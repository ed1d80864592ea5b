"""Context passed to fault functions."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from dataclasses import dataclass

from chaos.cluster import Cluster, Member

QUEUE = "tocsin.default"
GUEST = "guest"  # the extra member that repeatedly joins and leaves
Break = Callable[["Scene"], str]


@dataclass(slots=True)
class Scene:
    """Cluster, random generator and settings available to a fault."""

    cluster: Cluster
    dice: random.Random
    seconds: float  # duration of most faults
    outage: float  # seconds that a total outage lasts
    stop: threading.Event
    target: str = ""  # name of the target member; a random member of the role if empty

    def one(self, role: str) -> Member:
        if self.target:
            return self.cluster.members[self.target]
        return self.dice.choice(self.members(role))

    def members(self, role: str) -> list[Member]:
        """Return the permanent members with a role, without the guest, which joins and leaves independently."""
        return [member for member in self.cluster.of(role) if member.name != GUEST]

    def hold(self, at_least: float = 0.0) -> None:
        self.stop.wait(max(self.seconds, at_least))
