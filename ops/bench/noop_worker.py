"""Worker like `python -m tocsin_tasks` with an additional task kind, `noop`, which succeeds immediately."""

from __future__ import annotations

import sys
from typing import Any

from tocsin_tasks import runners
from tocsin_tasks.__main__ import main
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Outcome, Succeeded
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.slot_group import SlotGroup


class Noop(Runner):
    """Runner that does nothing."""

    async def run(self, attempt: Attempt) -> Outcome:
        return Succeeded()


_slot_groups = runners.slot_groups


def _with_noop(*args: Any, **options: Any) -> dict[str, SlotGroup]:
    groups = _slot_groups(*args, **options)
    dispatcher = groups[""].dispatcher
    dispatcher.runners = {**dispatcher.runners, "noop": Noop()}
    return groups


if __name__ == "__main__":
    runners.slot_groups = _with_noop
    sys.exit(main())
