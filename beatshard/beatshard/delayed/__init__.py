"""Delayed Celery tasks in the node: from the app's broker into PostgreSQL, and back when they are due.

`intake` stores parked tasks, `sender` stores revocations and publishes due tasks, and `control_listener` forwards the
revocations of programs without the hook. All three work in the node that holds partition 0. With a single sender, a
revocation that has waited in the broker is always stored before its task is claimed. Leases of the rows make it safe
that two nodes overlap during a takeover.

Weakness: more nodes do not raise the throughput of delayed tasks.
"""
