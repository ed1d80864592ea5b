"""Errors with which kombu reports that the broker has not taken a message."""

from __future__ import annotations

from kombu.exceptions import OperationalError


def is_broker_outage(error: object) -> bool:
    """Return whether this error of a publication comes from a lost connection.

    If kombu reconnects while it declares the queue, it writes the message to the channel that it has just closed.
    With Redis, that raises AttributeError before anything is sent.
    """
    if isinstance(error, AttributeError):
        return error.obj is None and error.name == "client"
    return isinstance(error, OperationalError)
