"""Short run IDs for people to read and type, such as `run_7k2m9qd4ptjv80`.

The 14 digits in base 32 hold 28 bits of a hash of the run ID, the partition, and the scheduled time in whole seconds.
Partition and second select a small part of the primary key of `runs`, and the hash selects one run there. If 10
million runs have the same second, one short ID in 27,000 is ambiguous, which the server reports.
"""

from __future__ import annotations

import hashlib
import re
from datetime import datetime
from typing import NamedTuple

from tocsin.clock import from_micros
from tocsin.ids import PARTITIONS, RunKey

_DIGITS = "0123456789abcdefghjkmnpqrstvwxyz"  # Crockford's alphabet, without letters that look like digits
_LENGTH = 14
_SECONDS = 1 << 32
_SHORT_ID = re.compile(f"run_([{_DIGITS}]{{{_LENGTH}}})")


class RunSecond(NamedTuple):
    """Partition of a run, and the start of the second that contains its scheduled time."""

    partition: int
    start: datetime


def short_run_id(key: RunKey) -> str:
    """Return the short ID of a run; the full ID if it is scheduled after the year 2105."""
    second = key.scheduled_us // 1_000_000
    if second >= _SECONDS:
        return str(key)
    digest = int.from_bytes(hashlib.blake2b(str(key).encode(), digest_size=4).digest()) >> 4
    number = (digest * PARTITIONS + key.partition) * _SECONDS + second
    return "run_" + "".join(_DIGITS[number >> 5 * place & 31] for place in reversed(range(_LENGTH)))


def parse_short_run_id(text: str) -> RunSecond | None:
    """Return where to search for the run of a short ID, or None if the text is not a short ID."""
    if (match := _SHORT_ID.fullmatch(text)) is None:
        return None
    number = sum(_DIGITS.index(digit) << 5 * place for place, digit in enumerate(reversed(match[1])))
    return RunSecond(number // _SECONDS % PARTITIONS, from_micros(number % _SECONDS * 1_000_000))
