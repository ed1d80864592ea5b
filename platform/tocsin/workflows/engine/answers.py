"""Sources of the answers that workflow code gets in place of new ones.

`Record` has the answers in the history. `Answers` is the mode in which the code runs: live, in a `Replay` of that
history, in the script of a repair (`repair.Script`), or in its rehearsal (`rehearsal.Rehearsing`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from tocsin.workflows.engine.identity import KEY_FIELDS
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import INPUTS, Event, Kind, without

# Data of a request that a replay takes from the history.
ID_FIELDS = (*KEY_FIELDS, "origin", "reused", "withheld", "aliases")


class Record:
    """Answers in the history of one workflow, by the numbers of their decisions."""

    def __init__(self) -> None:
        self.notes: dict[int, EventData] = {}  # side effects
        self.ids: dict[int, dict[str, Any]] = {}  # keys and `reused` of requests
        self.last_request = 0
        self.digests: dict[int, str] = {}  # of unrecorded arguments that a replay does not need
        self.patches: dict[int, set[str]] = defaultdict(set)  # by chapter
        self._note_inputs: dict[int, int] = {}  # numbers of the inputs that led to the notes

    def add(self, events: Sequence[Event], first_number: int, chapter: int) -> None:
        """Add the answers in events that begin in this chapter."""
        input_number = first_number
        digests: dict[int, str] = {}
        for number, event in enumerate(events, start=first_number):
            input_number = number if event.kind in INPUTS else input_number
            match event.kind:
                case Kind.STARTED | Kind.CONTINUED:
                    chapter = event.data.get("chapter", 1)
                case Kind.NOTED:
                    self.notes[event.seq] = without(event.data, "cleanup", "more")
                    self._note_inputs[event.seq] = input_number
                case Kind.ACTIVITY_WANTED | Kind.CHILD_WANTED:
                    self.last_request = max(self.last_request, event.seq)
                    if ids := {name: value for name, value in event.data.items() if name in ID_FIELDS}:
                        self.ids.setdefault(event.seq, ids)
                    if "digest" in event.data and "afterError" not in event.data:
                        digests[event.seq] = event.data["digest"]
                case Kind.ACTIVITY_ENDED if event.seq in digests:
                    self.digests[event.seq] = digests.pop(event.seq)
                case Kind.PATCHED:
                    self.patches[chapter].add(event.data["name"])

    def note_after(self, input_number: int, seq: int) -> EventData | None:
        """Return the side effect with this number if it has followed this input."""
        return self.notes[seq] if self._note_inputs.get(seq) == input_number else None


class Answers:
    """Live execution: the code takes new decisions, and gets no answers but those of the `Record`."""

    is_live = True
    is_replay = False  # the history has the decisions already
    is_repair = False

    def repeats(self, decisions: int) -> bool:
        """Return whether the code, after this many decisions in its step, repeats earlier ones."""
        return False

    def note(self, args: Any) -> EventData | None:
        """Return the outcome of a side effect with these arguments that the history lacks."""
        return None

    def next_note(self, recorded: EventData | None) -> EventData | None:
        """Return the side effect that would be the next one of this step; `recorded` is that of the history."""
        return recorded

    def has_patch(self, change: str) -> bool:
        """Return whether the workflow has a patch that the history lacks."""
        return False

    def request(self, kind: Kind, request: dict[str, Any], seq: int) -> dict[str, Any] | None:
        """Remove and return the call of a script that a request repeats."""
        return None

    def timer(self, fire_at: str, seq: int) -> None:
        """Note a timer of the code."""

    def jumps(self) -> Iterable[dict[str, Any]]:
        """Return the time and the run of each repair whose place the code has just reached."""
        return ()


class Replay(Answers):
    """Replay of a history. `open_after` is the number of decisions after the last input, if more may follow."""

    is_live = False
    is_replay = True
    open_after: int | None = None

    def repeats(self, decisions: int) -> bool:
        return self.open_after is None or decisions < self.open_after


LIVE = Answers()
