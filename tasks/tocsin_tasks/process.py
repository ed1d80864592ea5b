"""Process that is only a worker: `tocsin worker`, `python -m tocsin_tasks` and the worker of `tocsin dev`.

The first SIGTERM or SIGINT drains; the second one aborts the remaining runs, so that other workers continue them
immediately; the third one ends the process, and the leases of its runs expire.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from tocsin.config.settings import Settings, parse_address
from tocsin.errors import InvalidError
from tocsin.model.status import Tier
from tocsin.runtime.stop_signals import on_stop_signal
from tocsin.telemetry import endpoint
from tocsin_tasks.app import make_app
from tocsin_tasks.worker import Worker

NO_ENGINE = 69  # exit code when the container engine cannot be reached (EX_UNAVAILABLE)


def run(settings: Settings, tiers: Sequence[Tier] = tuple(Tier)) -> int:
    """Run a worker until it is stopped; return the exit code of the process."""
    app = make_app(settings, tiers)
    try:
        app.open_engine()
    except InvalidError as error:
        print(error, file=sys.stderr)  # noqa: T201
        return NO_ENGINE
    worker = Worker()

    def stop(signal_number: int, count: int) -> None:
        if count > 2:
            os._exit(128 + signal_number)
        worker.stop(drain=count == 1)

    on_stop_signal(stop)
    endpoint.serve(parse_address(settings.metrics), app.liveness_problems, worker.problems)
    return worker._serve(app)
