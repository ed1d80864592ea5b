"""Look-up of live runs by their keys."""


def live_run_of(alias: str) -> str:
    """Return a lateral subquery for the live run that has the key in the columns of `alias`.

    A join with the view could read whole days instead, with a plan that was made while they were empty.
    """
    return f"""LATERAL (
    SELECT * FROM live_runs
    WHERE partition_id = {alias}.partition_id AND job_id = {alias}.job_id AND scheduled_at = {alias}.scheduled_at
    OFFSET 0)"""
