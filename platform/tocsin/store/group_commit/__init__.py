"""Group commit: concurrent requests that create jobs, start workflows or send messages share two statements.

The first reads the shard's clock, from which IDs and responses are computed. The second writes each change together
with its audit entry and its idempotency key, and commits.

Only the usual case is written here: a new key and a free name, in a partition that is not moving. Any other request
is left out, and so is a whole batch that the database refuses. Its caller then makes the same change in a transaction
of its own, which reports the conflict or replays the stored response. A key or name that is committed after the
statement's snapshot violates a unique index, so it is never written twice.
"""
