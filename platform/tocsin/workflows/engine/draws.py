"""Record of the random numbers that one step of a workflow draws, from which a repair gives them out again. Pure.

The record is a list of strings. The first numbers of a step appear as `bits:value`. Further ones appear as
`state:words:data`: the state of their generator, and the number of 32-bit words that they have used.
"""

from __future__ import annotations

import math
import struct
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Self

from tocsin.workflows.history.rules import CURRENT_RULES, Rules

# A state has 625 words, so it is the shorter record only for many numbers.
MAX_LISTED_WORDS = 128
_WORD_BITS = 32
_FRACTION_BITS = 53  # of a number that `random()` returns
_FRACTION_SCALE: int = 2**_FRACTION_BITS
_STATE_FORMAT = struct.Struct("<625I")


@dataclass(frozen=True, slots=True)
class _Span:
    """Consecutive words of a generator, beginning at a state."""

    state: tuple[int, ...]
    word_count: int

    @classmethod
    def parse(cls, text: str) -> Self:
        _, word_count, data = text.split(":")
        return cls(_STATE_FORMAT.unpack(b64decode(data)), int(word_count))

    def __str__(self) -> str:
        return f"state:{self.word_count}:{b64encode(_STATE_FORMAT.pack(*self.state)).decode()}"


class RecordingGenerator(Random):
    """Generator that records its draws, and repeats given ones. All methods use `random` and `getrandbits`."""

    def __init__(self, seed: str | None = None, rules: Rules = CURRENT_RULES) -> None:
        super().__init__(seed)
        self._draws_each_gaussian = rules.draws_each_gaussian
        self.begin_step()

    @property
    def drawn(self) -> list[str]:
        """Record of this step."""
        return list(map(str, self._draws))

    def begin_step(self) -> None:
        """Forget the draws of the previous step."""
        self.repeated_draws: deque[str] = deque()
        self._draws: list[str | _Span] = []
        self._word_count = 0
        self._earlier_generator: Random | None = None  # of the span that is being repeated
        self._earlier_word_count = 0  # that remain of that span
        self._is_span_open = False

    def seed(self, a: Any = None, version: int = 2) -> None:
        super().seed(a, version)
        # A span cannot describe the numbers of two seeds.
        self._word_count = 0
        self._is_span_open = False

    def random(self) -> float:
        numerator = self._draw(_FRACTION_BITS, lambda source: int(Random.random(source) * _FRACTION_SCALE))
        return numerator / _FRACTION_SCALE

    def getrandbits(self, bits: int, /) -> int:
        return self._draw(bits, lambda source: Random.getrandbits(source, bits))

    def gauss(self, mu: float = 0.0, sigma: float = 1.0) -> float:
        if self._draws_each_gaussian:
            # Python computes two numbers at a time, and the step that gets the second one would record no draw.
            self.gauss_next = None
        return super().gauss(mu, sigma)

    def _draw(self, bits: int, take: Callable[[Random], int]) -> int:
        word_count = math.ceil(bits / _WORD_BITS)
        self._word_count += max(word_count, 1)
        source = self._take_source(word_count)
        is_listed = self._word_count <= MAX_LISTED_WORDS
        is_repeated = source is self and self._next_repetition_begins_with(f"{bits}:")
        if not (is_listed or is_repeated):
            self._extend_span(source, word_count)
        value = take(source)
        if is_repeated:
            value = int(self.repeated_draws.popleft().partition(":")[2], 16)
        if is_listed or is_repeated:
            self._draws.append(f"{bits}:{value:x}")
            self._is_span_open = False
        return value

    def _next_repetition_begins_with(self, prefix: str) -> bool:
        return bool(self.repeated_draws) and self.repeated_draws[0].startswith(prefix)

    def _take_source(self, word_count: int) -> Random:
        """Return the generator of the next words: that of a repeated span while it lasts, or else this one."""
        if self._earlier_generator is not None and self._earlier_word_count < word_count:
            self._earlier_generator, self._is_span_open = None, False
        if self._earlier_generator is None and self._next_repetition_begins_with("state:"):
            span = _Span.parse(self.repeated_draws.popleft())
            self._earlier_generator = Random(0)
            self._earlier_generator.setstate((self.VERSION, span.state, None))
            self._earlier_word_count, self._is_span_open = span.word_count, False
        if self._earlier_generator is None:
            return self
        self._earlier_word_count -= word_count
        return self._earlier_generator

    def _extend_span(self, source: Random, word_count: int) -> None:
        if self._is_span_open and isinstance(span := self._draws[-1], _Span):
            self._draws[-1] = _Span(span.state, span.word_count + word_count)
        else:
            self._draws.append(_Span(source.getstate()[1], word_count))
            self._is_span_open = True
