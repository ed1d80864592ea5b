"""DBOS side of `workflows.py`: `dbos_flows.py STEPS SECONDS DATABASE` prints the result of `callers` as JSON."""

from __future__ import annotations

import json
import logging
import sys

import callers
from dbos import DBOS, DBOSConfig

logging.disable(logging.ERROR)
steps, seconds = int(sys.argv[1]), float(sys.argv[2])
config: DBOSConfig = {"name": "peer", "system_database_url": sys.argv[3]}
DBOS(config=config)


@DBOS.step()
def nothing(number: int) -> int:
    """Increment a number, as a minimal step."""
    return number + 1


@DBOS.workflow(name="steps")
def flow() -> int:
    """Run the steps sequentially."""
    number = 0
    for _ in range(steps):
        number = nothing(number)
    return number


DBOS.launch()
print(json.dumps(callers.measure(lambda: DBOS.start_workflow(flow).get_result(), seconds)))
DBOS.destroy()
