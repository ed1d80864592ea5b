"""Run a worker with the settings of the environment: `python -m tocsin_tasks [--tier TIER]… [--pool POOL]…`"""

from __future__ import annotations

import argparse
import sys

from tocsin.config.settings import load
from tocsin.errors import InvalidError
from tocsin.model.status import Tier
from tocsin.telemetry import logs
from tocsin_tasks.process import run
from tocsin_tasks.workflows import hash_seed


def main() -> int:
    """Parse the options and run the worker."""
    parser = argparse.ArgumentParser(prog="tocsin_tasks", description="Execute tocsin's runs.")
    parser.add_argument(
        "--tier",
        action="append",
        choices=[tier.value for tier in Tier],
        help="consume only this tier; may be repeated",
    )
    parser.add_argument(
        "--pool", action="append", help="serve only this pool instead of TOCSIN_POOLS; may be repeated"
    )
    options = parser.parse_args()
    logs.configure()
    try:
        settings = load(**({"pools": ",".join(options.pool)} if options.pool else {}))
    except InvalidError as error:
        print(error, file=sys.stderr)  # noqa: T201
        return 2
    if settings.workflow_modules:
        hash_seed.share()
    return run(settings, [Tier(name) for name in options.tier or Tier])


if __name__ == "__main__":
    sys.exit(main())
