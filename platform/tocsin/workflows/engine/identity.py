"""Idempotency keys of a workflow's calls: the same work keeps its key, and other work never gets it. Pure.

A key is a hash of the workflow's *origin*, the chapter or update that makes the call, the function, its arguments,
and the number of equal calls before it. It does not depend on `seq`, which names other work once a database was set
back. The origin stands for the request or the scheduled time that has started the workflow.

A request records its key, so a replay computes none:
- `runId`: the key of an activity, in the form of a run ID. Workers of earlier releases pass this field on as well.
  Without it, the key is the ID of the activity's run.
- `firstRun`: the run for which that key was made.
- `variants`: hashes of the arguments that repairs have given to this key; the last one is current.
- `origin`: the origin of a child.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

KEY_FIELDS = ("runId", "firstRun", "variants")
current_update: ContextVar[str | None] = ContextVar("tocsin_update", default=None)  # ID, in its tasks
sorted_json = json.JSONEncoder(sort_keys=True).encode  # `json.dumps` would create an encoder for each call


def hash_of(*parts: Any) -> str:
    """Return 32 hexadecimal digits for JSON values."""
    return _hash(sorted_json(parts))


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def key_fields(call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that a repeated request takes from the earlier one."""
    return {name: call[name] for name in KEY_FIELDS if name in call}


def first_run_of(call: Mapping[str, Any]) -> str:
    """Return the ID of the run that a call was first made for."""
    return str(call.get("firstRun") or call["runId"])


class CallKeys:
    """Keys of one chapter."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._recorded: set[str] = set()

    def reserve(self, request: Mapping[str, Any]) -> None:
        """Note the key of a replayed request, whose arguments another release may have encoded differently."""
        self._recorded.update(request[name] for name in ("runId", "origin") if name in request)

    def new(self, *call: Any) -> str:
        """Return the first unused key of this call."""
        digest = hash_of(*call)
        while True:
            self._counts[digest] = count = self._counts.get(digest, 0) + 1
            job = _hash(f'["{digest}", {count}]')  # equals `hash_of(digest, count)`
            key = f"run_{job}00000000000000"
            if key not in self._recorded:
                return key
