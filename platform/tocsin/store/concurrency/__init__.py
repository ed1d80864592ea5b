"""Concurrency limits shared by several jobs: a concurrency key, a rate, or the concurrent runs of a team.

A run that is due under such a limit is stored as `waiting`, with a row in `gate_queue`, and starts when it gets a
permit. All permits of a namespace are stored in one partition, chosen by its name, wherever its jobs are; so the
limit holds across all shards. There are never more permits than the limit allows: a permit is written before its run
starts, and removed after the run has ended. The `limit_key` of such a limit is `namespace/key`; its column is named
`gate`.

A permit is granted for one *ticket*, which is a run's row in the queue. A run that joins the queue again before it
has begun gets another ticket, which ends its permit. A rate counts a permit from its grant until a minute after the
start of its attempt.

`beatshard/services/permits.py` calls this package. Two nodes may do so at the same time, because a lock on the
namespace protects the permits.

Weaknesses: while the shard with a namespace's permits is unreachable, its runs under concurrency limits wait. A run
whose worker lost its lease may still be executing when its next attempt begins: the permit belongs to the run, not to
the attempt.
"""
