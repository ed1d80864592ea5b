"""Work that an operator allows a repair to repeat, beyond the calls that have caused the failure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from tocsin.workflows.engine.earlier_calls import ALWAYS, IF_REPEATABLE, Call


@dataclass(frozen=True, slots=True, kw_only=True)
class Consent:
    """Options of a repair, which also apply to the children that it continues."""

    functions: Collection[str] = ()  # whose finished calls may run again with other arguments
    repeats_failed: bool = False
    # Numbers of the failed requests to repeat, by the run ID of their workflow; from `repair_plans`.
    failed: Mapping[str, Collection[int]] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.functions or self.repeats_failed or self.failed)

    def document(self) -> dict[str, Any]:
        """Return the fields for the inbox of a link."""
        failed = {run: sorted(seqs) for run, seqs in self.failed.items()}
        return {"failed": failed, "repeat": list(self.functions), "repeatFailed": self.repeats_failed}

    @classmethod
    def from_documents(cls, documents: Sequence[Mapping[str, Any]]) -> Consent:
        """Return the sum of the results of `document`, of which release 0.6.0 has written only `failed`."""
        return cls(
            functions={name for document in documents for name in document.get("repeat", ())},
            repeats_failed=any(document.get("repeatFailed") or document["failed"] for document in documents),
            failed={run: seqs for document in documents for run, seqs in document["failed"].items()},
        )

    def repeats(self, call: Call) -> bool:
        """Return whether a call of an earlier run has failed, or is a child with failed calls, and is repeated."""
        return self.repeats_failed and (
            "error" in call or ("result" in call and call["runId"] in self.failed)
        )

    def marked(self, call: Call, first_cause: int) -> Call:
        """Return an earlier call with `mayRepeat`, if it may. `first_cause` is the number of a step.

        Failed calls do not release a call after a reading of the time or of random numbers, whose arguments may
        change by chance, nor a call in progress, which the preview does not list.
        """
        if call["name"] in self.functions:
            return call | {"mayRepeat": ALWAYS}
        follows_failure = call.get("step", first_cause) >= first_cause
        is_protected = not call.keys().isdisjoint({"volatile", "afterReading", "hasBegun"})
        if self.repeats_failed and follows_failure and not is_protected:
            return {"mayRepeat": IF_REPEATABLE} | call
        return call


NO_CONSENT = Consent()
