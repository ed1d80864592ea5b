"""Storage and replay of the pydantic-ai agent in examples/agent.py, with a large context.

    python ops/bench/agent_context.py [--calls 200] [--kilobytes 200]

The question has `--kilobytes` of random letters. A scripted model calls the tool `--calls` times, and each call adds
2 kB. The worker dies before the last call, when the chapter to replay is longest, and a new one ends the workflow.
"""

from __future__ import annotations

import argparse
import os
import random
import string
from contextlib import ExitStack
from typing import Any

import psycopg
import report
import stand
import usage
from report import Figure

import tocsin
from tests.support.paths import APPS

_STORED_BYTES = """
SELECT sum(pg_total_relation_size(oid))::float8 FROM pg_class
WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace
"""


def _stored_megabytes(conn: psycopg.Connection[Any]) -> float:
    """Return the size of the files of all tables and indexes, including dead rows."""
    return float(conn.execute(_STORED_BYTES).fetchall()[0][0]) / 1e6


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--calls", type=int, default=200)
    parser.add_argument("--kilobytes", type=int, default=200)
    options = parser.parse_args()
    settings = {
        "TOCSIN_WORKFLOWS": "workflows.long_agent",
        "PYTHONPATH": os.pathsep.join(filter(None, [str(APPS), os.environ.get("PYTHONPATH")])),
        "TOCSIN_RUN_LEASE": "10",
        "TOCSIN_HEARTBEAT_INTERVAL": "2",
        "AGENT_CALLS": str(options.calls),
    }
    question = "".join(random.Random(0).choices(string.ascii_letters, k=options.kilobytes * 1000))
    with stand.servers() as servers, ExitStack() as stack:
        url, pids = stand.tocsin(stack, servers, AGENT_DIES_AFTER=str(options.calls - 1), **settings)
        conn, client = (
            stack.enter_context(stand.connect(servers.database)),
            stack.enter_context(tocsin.Client(url)),
        )
        conn.execute("VACUUM FULL")
        empty_size = _stored_megabytes(conn)
        run = client.start_workflow("agent.research", question, id="agent")
        os.waitid(os.P_PID, pids["worker"], os.WEXITED | os.WNOWAIT)
        run.pause()  # until the next worker has started, which is not measured
        worker = stand.tocsin(stack, servers, ("worker",), **settings)[1]["worker"]
        cpu_before = usage.cpu([worker])[worker]
        run.resume()
        next(run.stream())  # from the second attempt of the interrupted request
        first_item_cpu = usage.cpu([worker])[worker] - cpu_before
        if (answer := run.result()) != f"{options.calls} calls":
            raise SystemExit(f"the agent has answered {answer!r}")
        cold_cpu, growth = usage.cpu([worker])[worker] - cpu_before, _stored_megabytes(conn) - empty_size
        conn.execute("VACUUM FULL")  # removes earlier chapters, and the arguments of runs that have ended
        megabytes = _stored_megabytes(conn) - empty_size
    conditions = (
        f"{options.calls} tool calls; a context of {options.kilobytes} kB, and 2 kB more with each call"
    )
    report.write([
        Figure(figure="stored in all tables", value=megabytes, unit="MB", conditions=conditions),
        Figure(figure="growth of all tables, with dead rows", value=growth, unit="MB", conditions=conditions),
        Figure(figure="CPU time until a cold worker continues", value=first_item_cpu, unit="s", conditions=conditions),
        Figure(figure="CPU time until it ends the workflow", value=cold_cpu, unit="s", conditions=conditions),
    ])  # fmt: skip
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
