"""Random numbers of one chapter of a workflow, which are the same in each replay. Pure.

All code draws from one sequence. In a repair, the end of a call can have a `seed`: the code then draws from another
sequence until the next call ends, and leaves the numbers of the first one to the finished work. See `alignment`.
"""

from __future__ import annotations

import random
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any


class RandomNumbers:
    """Generator that begins with a seed. The code may keep it in a variable, so only its state changes."""

    def __init__(self, seed: str) -> None:
        self._seed = seed
        self._generator: random.Random | None = None
        self._main_state: tuple[Any, ...] | None = None  # while the code draws from another sequence
        self.seed_count = 0  # other sequences that have begun
        self.substitutes: list[Mapping[str, str]] = []  # the `uuids` of each repair

    @property
    def generator(self) -> random.Random:
        """Generator for the code, which is created when it is first needed."""
        if self._generator is None:
            self._generator = random.Random(self._seed)
        return self._generator

    def uuid4(self) -> uuid.UUID:
        """Return the next UUID."""
        value = uuid.UUID(int=self.generator.getrandbits(128), version=4)
        for substitutes in self.substitutes:
            value = uuid.UUID(substitutes.get(str(value), str(value)))
        return value

    def switch(self, seed: str | None) -> None:
        """Begin the sequence of this seed, or continue the main one."""
        if self._main_state is not None:
            self.generator.setstate(self._main_state)
            self._main_state = None
        if seed is not None:
            self.seed_count += 1
            self._main_state = self.generator.getstate()
            self.generator.seed(f"{self._seed}/{seed}")

    def restart(self, seed: str) -> None:
        """Replace the main sequence."""
        self.switch(seed)
        self._main_state = None

    @contextmanager
    def restored(self) -> Iterator[None]:
        """Undo the draws of the code inside."""
        state = self._generator.getstate() if self._generator else None
        try:
            yield
        finally:
            if state is None:
                self._generator = None
            else:
                self.generator.setstate(state)
