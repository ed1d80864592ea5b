"""Worker like `python -m tocsin_tasks` with an additional task kind, `noop`, which succeeds immediately."""

from __future__ import annotations

import sys
from typing import Any

from tocsin_tasks import runners
from tocsin_tasks.__main__ import main
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.execution import Runner
from tocsin_tasks.execution.outcome import Outcome


class Noop(Runner):
    """Runner that does nothing."""

    async def run(self, attempt: Attempt) -> Outcome:
        return Outcome()


_register = runners.register


def _with_noop(*args: Any, **kwargs: Any) -> dict[str, Runner]:
    return {**_register(*args, **kwargs), "noop": Noop()}


if __name__ == "__main__":
    runners.register = _with_noop
    sys.exit(main())
