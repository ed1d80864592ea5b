"""Times and random UUIDs in the arguments of calls, which a repaired workflow reads anew. Pure.

A request may repeat an earlier call although these *readings* differ. The services have then seen the earlier
reading, while the code has the new one. The new one becomes an *alias*: later calls are executed with the earlier
reading in its place. The history keeps the code's own values, and each request records its aliases.
The new requests of one step get their aliases at its end, so that their order makes no difference.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any
from uuid import NAMESPACE_URL, UUID, uuid5

from tocsin.clock import to_micros
from tocsin.workflows.history.events import Event

_UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}")
_READING = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d:\d\d)?"  # ISO 8601
    r"|(?<![\d.])\d{10}\.\d{1,6}(?!\d)"  # Unix seconds with a fraction
    rf"|{_UUID.pattern}"
)
# Each reading has one of these, 10 to 14 characters after its start. Their first characters are rare, so a search for
# them is many times quicker than one for `_READING`, which holds the GIL for seconds in a large value.
_MARK = re.compile(r":\d\d:\d\d|\.(?<=\d{10}\.)|4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}")


def _find_readings(text: str) -> Iterator[re.Match[str]]:
    position = previous_end = 0
    while mark := _MARK.search(text, position):
        position = mark.start() + 1
        for start in range(max(previous_end, mark.start() - 14), mark.start() - 9):
            if match := _READING.match(text, start):
                yield match
                position = previous_end = match.end()
                break


def _replace_readings(text: str, replace: Callable[[str], str]) -> tuple[str, list[str]]:
    """Return the text with replaced readings, and the original readings."""
    parts, readings = [], []
    position = 0
    for match in _find_readings(text):
        readings.append(match[0])
        parts += [text[position : match.start()], replace(match[0])]
        position = match.end()
    return "".join([*parts, text[position:]]), readings


def split_readings(text: str) -> tuple[str, list[str]]:
    """Return JSON text with NUL in place of all that may be a reading, and these parts."""
    return _replace_readings(text, lambda _: "\0")


def with_aliases(value: Any, aliases: Mapping[str, str]) -> Any:
    """Return JSON with the earlier readings in place of their aliases."""
    text, _ = _replace_readings(json.dumps(value), lambda reading: aliases.get(reading, reading))
    return json.loads(text)


def is_uuid(reading: str) -> bool:
    """Return whether a reading is a random UUID."""
    return _UUID.fullmatch(reading) is not None


def micros_of(reading: str) -> int | None:
    """Return the time that a reading names; None for any other text."""
    try:
        if ":" not in reading:
            return round(float(reading) * 1_000_000) if "." in reading else None
        time = datetime.fromisoformat(reading)
        return to_micros(time if time.tzinfo else time.replace(tzinfo=UTC))
    except ValueError, OverflowError:  # digits that are not a date
        return None


class Readings:
    """Readings of the code in one chapter of a repaired workflow, with those that the services have seen for them."""

    def __init__(self) -> None:
        self.aliases: dict[str, str] = {}
        self._drawn: set[str] = set()  # UUIDs of the code, in both spellings
        self._used: set[str] = set()  # those of them that a request has had
        self._fixed: set[str] = set()  # those of them that the history or a repeated call has had
        self._taken: set[str] = set()  # UUIDs that the services know for them
        self._new_requests: list[tuple[Event, Sequence[str]]] = []  # of this step, with their readings
        self._contested: set[str] = set()  # their UUIDs that earlier calls may still claim

    def note_uuid(self, uuid: UUID) -> None:
        """Note a random UUID of the code."""
        self._drawn |= {str(uuid), uuid.hex}

    def without_own(self, readings: Iterable[str], *, is_volatile: bool) -> tuple[str, ...]:
        """Return the readings that are data: not the code's UUIDs, nor times after it has read its clock."""
        return tuple(
            reading
            for reading in readings
            if reading not in self._drawn and not (is_volatile and micros_of(reading) is not None)
        )

    def known_uuids(self) -> set[str]:
        """Return the code's UUIDs so far, and those that the services know for them."""
        return self._drawn | set(self.aliases.values())

    def may_name(self, new: str, earlier: str, *, ignores_new_work: bool = False) -> bool:
        """Return whether a UUID of the code stands for an earlier one, or can still do so."""
        if new in (self._fixed if ignores_new_work else self._used):
            return self.aliases.get(new, new) == earlier
        return new in self._drawn and earlier not in self._taken and len(new) == len(earlier)

    def of_repeated_call(self, new: Sequence[str], earlier: Sequence[str]) -> dict[str, str]:
        """Return the aliases of a request that repeats a call with these readings."""
        pairs = zip(new, earlier, strict=True) if len(new) == len(earlier) else ()
        return {reading: other for reading, other in pairs if reading != other}

    def of_new_call(self, new: Sequence[str], run_id: str) -> dict[str, str]:
        """Return the aliases of a new call. A UUID that the services know for other work is replaced."""
        aliases = {reading: self.aliases[reading] for reading in new if reading in self.aliases}
        return aliases | replacements(self._taken.intersection(self.unused(new)), run_id)

    def unused(self, readings: Iterable[str]) -> set[str]:
        """Return the code's UUIDs among these readings that no request has had."""
        return self._drawn.intersection(readings) - self._used

    def note_request(
        self, readings: Sequence[str], aliases: Mapping[str, str], contested: Container[str]
    ) -> None:
        """Note the readings and the aliases of a request. Earlier calls may still claim the `contested` UUIDs."""
        self.aliases |= aliases
        for reading in self.unused(readings):
            self._used.add(reading)
            if reading not in contested:
                self._taken.add(aliases.get(reading, reading))

    def note_fixed(self, readings: Sequence[str]) -> None:
        """Note the readings of a request that is in the history, or repeats an earlier call."""
        uuids = self._drawn.intersection(readings)
        self._fixed |= uuids
        self._taken |= {self.aliases[uuid] for uuid in uuids if uuid in self.aliases}

    def note_new_request(self, request: Event, readings: Sequence[str], contested: set[str]) -> None:
        """Note a request of this step that repeats no call."""
        self._new_requests.append((request, readings))
        self._contested |= contested

    def replace_claimed(self, run_id: str, foreseen_aliases: Iterable[str] = ()) -> None:
        """Give new work other UUIDs in place of those that belong to an earlier call."""
        if self._contested:
            self.aliases |= replacements(
                self._contested & {*self.aliases.values(), *foreseen_aliases}, run_id
            )

    def end_step(self) -> list[Event]:
        """Add the step's later aliases to its new requests, and return the changed requests."""
        changed = []
        for request, readings in self._new_requests:
            aliases = {reading: self.aliases[reading] for reading in readings if reading in self.aliases}
            if aliases != request.data.get("aliases", {}):
                request.data["aliases"] = aliases
                changed.append(request.attach(None))  # the payload has the code's own readings
        self._new_requests, self._contested = [], set()
        return changed


def substitutes(aliases: Mapping[str, str], kept: Container[str], run_id: str) -> dict[str, str]:
    """Return the UUIDs that make these aliases unnecessary, by the UUIDs that the code draws. None occurs twice."""
    uuids = {
        str(UUID(drawn)): str(UUID(earlier))
        for drawn, earlier in aliases.items()
        if is_uuid(drawn) and is_uuid(earlier) and drawn not in kept and earlier not in kept
    }
    return uuids | replacements(set(uuids.values()) - uuids.keys(), run_id)


def replacements(uuids: Iterable[str], run_id: str) -> dict[str, str]:
    """Return a new UUID of the same spelling for each of these."""

    def replacement(text: str) -> str:
        uuid = UUID(bytes=uuid5(NAMESPACE_URL, f"{run_id}/{UUID(text)}").bytes, version=4)
        return str(uuid) if "-" in text else uuid.hex

    return {text: replacement(text) for text in sorted(uuids)}
