"""Run sequences on an empty database, with the release that PYTHONPATH selects. Prints a line of JSON for each.

python -m tests.e2e.combined.backlogs DATABASE_URL SEED...
"""

from __future__ import annotations

import json
import sys

from tests.e2e.combined.backlogs.cluster import SETTINGS, Cluster
from tests.e2e.combined.backlogs.sequence import Sequence
from tests.e2e.combined.deployment import deployed
from tocsin.store.schema.migrate import upgrade


def main(url: str, *seeds: str) -> None:
    upgrade(url, days_ahead=1)
    with deployed(url, Cluster, **SETTINGS) as cluster:
        for seed in map(int, seeds):
            violations = Sequence(cluster, seed).run().judge.violations
            print(json.dumps({"seed": seed, "violations": violations}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
