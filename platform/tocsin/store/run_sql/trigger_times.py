"""SQL for the times of the trigger `t` of a schedule."""

# A round of node, broker and worker costs as much as twenty runs in it, so schedules are fired together at multiples
# of this interval. Whole seconds stay as they are.
ROUND = "interval '125 ms'"


def rounded(time: str) -> str:
    """Return the instant at which a trigger with this due time is fired."""
    return f"date_bin({ROUND}, {time} + {ROUND} - interval '1 microsecond', 'epoch')"
