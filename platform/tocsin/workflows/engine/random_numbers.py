"""Random numbers of one chapter of a workflow, which are the same in each replay. Pure.

All code draws from one sequence. In a repair, the end of a call can have a `seed`: the code then draws from another
sequence until the next call ends, and leaves the numbers of the first one to the finished work. After an input with a
`redraw`, the code gets the numbers that it has `drawn` after that input in the old run. See `alignment`.
"""

from __future__ import annotations

import uuid
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from typing import Any

from tocsin.workflows.engine.draws import RecordingGenerator
from tocsin.workflows.history.rules import CURRENT_RULES, Rules


class RandomNumbers:
    """Generator that begins with a seed. The code may keep it in a variable, so only its state changes."""

    def __init__(self, seed: str, rules: Rules = CURRENT_RULES) -> None:
        self._seed = seed
        self._rules = rules
        self._generator: RecordingGenerator | None = None
        self._main_state: tuple[Any, ...] | None = None  # while the code draws from another sequence
        self._draws_of_new_timers: deque[list[str]] = deque()  # of this step's `redraw`
        self._draws_by_timer: dict[int, list[str]] = {}
        self.seed_count = 0  # other sequences that have begun
        self.substitutes: list[Mapping[str, str]] = []  # the `uuids` of each repair

    @property
    def generator(self) -> RecordingGenerator:
        """Generator for the code, which is created when it is first needed."""
        if self._generator is None:
            self._generator = RecordingGenerator(self._seed, self._rules)
        return self._generator

    @property
    def drawn(self) -> list[str]:
        """Numbers that the code has drawn in this step."""
        return self._generator.drawn if self._generator else []

    def begin_step(self) -> None:
        """Forget the draws of the previous step."""
        self._draws_of_new_timers.clear()
        if self._generator is not None:
            self._generator.begin_step()

    def redraw(self, seed: str, numbers: Iterable[str], timers: Iterable[list[str]] = ()) -> None:
        """Give this step and its timers the numbers of earlier ones, and all further code those of a new sequence."""
        self._main_state = None
        self.generator.seed(f"{self._seed}/{seed}")
        self.generator.repeated_draws = deque(numbers)
        self._draws_of_new_timers = deque(timers)

    def note_timer_started(self, seq: int) -> None:
        """Keep the numbers that a `redraw` has for this step's next timer."""
        if self._draws_of_new_timers and (numbers := self._draws_of_new_timers.popleft()):
            self._draws_by_timer[seq] = numbers

    def note_timer_fired(self, seq: int) -> None:
        """Give this step the numbers that were kept for its timer."""
        if numbers := self._draws_by_timer.pop(seq, None):
            self.generator.repeated_draws = deque(numbers)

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
        generator = self._generator
        state = generator.getstate() if generator else None
        attributes = {name: copy(value) for name, value in vars(generator).items()} if generator else {}
        try:
            yield
        finally:
            if state is None:
                self._generator = None
            else:
                self.generator.setstate(state)
                vars(self.generator).update(attributes)
