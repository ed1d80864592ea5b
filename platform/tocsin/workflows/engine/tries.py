"""Calls that a workflow's code has retried itself. Pure.

A later try has the same arguments, except for the times and random UUIDs that the code has read anew. The history
does not record which values these are. Other times and UUIDs are data, which may be all that names an item.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Container, Hashable, Iterable, Sequence
from datetime import datetime
from typing import Any

from tocsin.clock import to_micros
from tocsin.workflows.engine.earlier_calls import Call, call_signature, text_and_readings
from tocsin.workflows.engine.readings import micros_of, split_readings


def last_tries(calls: Sequence[Call], inputs: Iterable[Any], named: Container[str]) -> set[str]:
    """Return the keys of the calls that no later one has retried.

    `inputs` are the start, the messages and the side effects. Items that differ only by a new time or UUID look like
    tries, so for the functions that the operator has `named`, only equal calls count.
    """
    last = set({call_signature(call["kind"], call): call["runId"] for call in calls}.values())
    if not any("error" in call and "volatile" in call for call in calls):
        return last
    parts = [text_and_readings(call["kind"], call) for call in calls]
    known = _readings_in(list(inputs))
    uses: Counter[tuple[str, str]] = Counter()
    for call, (_, readings) in zip(calls, parts, strict=True):
        known |= _readings_in(call.get("result")).difference(map(_plain, readings))
        uses.update((call["name"], reading) for reading in set(readings))
    by_times: dict[Hashable, str] = {}
    by_offsets: dict[Hashable, str] = {}
    for call, (text, readings) in zip(calls, parts, strict=True):
        new = {reading for reading in readings if "volatile" in call and _plain(reading) not in known}
        uuids = {reading for reading in new if micros_of(reading) is None}
        known.update(map(_plain, uuids))
        kept = [
            None if reading in uuids and uses[call["name"], reading] == 1 else reading for reading in readings
        ]
        identity = text if readings and call["name"] not in named else call["runId"]
        by_times[identity, tuple(kept)] = call["runId"]
        offsets = (_offset(reading, call) if reading and reading in new else reading for reading in kept)
        by_offsets[identity, tuple(offsets)] = call["runId"]
    return last.intersection(by_times.values(), by_offsets.values())


def _readings_in(value: Any) -> set[str]:
    text = json.dumps(value)
    return set(map(_plain, split_readings(text + text.lower())[1]))


def _plain(reading: str) -> str:
    """Return the same text for each spelling of a UUID."""
    return reading.replace("-", "")


def _offset(reading: str, call: Call) -> int | str:
    """Return the microseconds from a request to a time in its arguments; any other reading unchanged."""
    time = micros_of(reading)
    return (
        reading if time is None or "at" not in call else time - to_micros(datetime.fromisoformat(call["at"]))
    )
