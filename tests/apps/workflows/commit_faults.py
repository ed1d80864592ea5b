"""Random faults at the commits of a worker, of any release. A worker gets them through TOCSIN_WORKFLOWS.

A commit fails, or its response is lost, or the worker was frozen before it until the run's lease had ended. The next
commits of the same run often have a fault too.
"""

import os
import random
from collections import Counter

from tocsin.store.attempts import results
from workflows.effects import Ledger

FIRST_CHANCE, NEXT_CHANCE = 0.04, 0.5
MAX_FAULTS = 3  # of a run in one worker
_chance = random.Random(os.environ["FAULT_SEED"])
_counts, _last_failed = Counter(), set()
_END_LEASE = """
UPDATE runs SET lease_token = gen_random_uuid(), lease_expires_at = clock_timestamp()
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND lease_token = %s
"""


def _draw(key):
    is_second = key in _last_failed
    _last_failed.discard(key)
    if _counts[key] >= MAX_FAULTS or _chance.random() >= (NEXT_CHANCE if is_second else FIRST_CHANCE):
        return None
    _counts[key] += 1
    _last_failed.add(key)
    fault = _chance.choice(("failed", "unconfirmed", "frozen"))
    Ledger("faults").add(f"second {fault}" if is_second else fault)
    return fault


def _with_faults(commit):
    async def faulty_commit(conn, batch):
        faults = {result.lease: _draw(result.lease.key) for result in batch}
        for lease in (lease for lease, fault in faults.items() if fault == "frozen"):
            key = lease.key
            await conn.execute(_END_LEASE, (key.partition, key.job_id, key.scheduled_at, lease.token))
        stored = None if "failed" in faults.values() else await commit(conn, batch)
        if {"failed", "unconfirmed"} & set(faults.values()):
            await conn.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        return stored

    return faulty_commit


results.finish, results.append = _with_faults(results.finish), _with_faults(results.append)
