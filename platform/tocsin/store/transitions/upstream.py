"""Statements for runs that wait for upstream jobs; `creation.HOLD_BACK` inserts them. See `store/dependencies`."""

from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL

# Index: upstream_waits_pkey, runs_pkey of the day. If `after` was edited since the row was read, the next round decides.
_END = """
WITH wait AS (
    DELETE FROM upstream_waits
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND names = %(names)s AND any_outcome = %(any_outcome)s AND give_up_at = %(give_up_at)s RETURNING look_at
), run AS (
    UPDATE runs r SET upstreams = %(upstreams)s, account = {account}, {changes}
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s AND ON_DAYS(scheduled_at)
      AND status = 'scheduled' AND reason = 'upstream' AND EXISTS (SELECT FROM wait)
    RETURNING partition_id, job_id, scheduled_at, job_version, limited
)
"""

# The upstream jobs held the run until they ended, and at least until its last pause was over. The rest is the node's delay.
_READY_AT = "least(%(now)s, greatest((SELECT look_at FROM wait), %(ended_at)s::timestamptz, r.created_at))"
_RELEASED = accounts.appended(f"{accounts.wait('upstream', _READY_AT)} || {accounts.wait('node', '%(now)s')}")
_GIVEN_UP = accounts.appended(accounts.wait("upstream", "%(now)s"))
_HOLD_IF_PAUSED = "reason = CASE WHEN %(is_paused)s THEN 'job_paused' END"
RELEASE = f"""{_END.format(account=_RELEASED, changes=_HOLD_IF_PAUSED)}
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, CASE WHEN %(is_paused)s THEN {HELD_UNTIL_SQL} ELSE %(now)s END, job_id, scheduled_at, 'run',
       job_version, 1, limited FROM run RETURNING 1
"""

GIVE_UP = f"""{_END.format(account=_GIVEN_UP, changes="status = 'skipped', error = %(error)s, finished_at = %(now)s")}
SELECT 1 FROM run
"""

# Index: upstream_waits_pkey, runs_pkey. Locks in the order of the scheduled times, like `waits.settle`.
# A wait does not end during a pause, and begins again at the resume.
CHANGE = f"""
WITH waiting AS MATERIALIZED (
    SELECT scheduled_at FROM upstream_waits WHERE partition_id = %(partition)s AND job_id = %(job)s
    ORDER BY scheduled_at FOR UPDATE
), changed AS (
    UPDATE upstream_waits w
    SET names = %(names)s, any_outcome = %(any_outcome)s, look_at = clock_timestamp(),
        give_up_at = CASE WHEN %(is_paused)s THEN {HELD_UNTIL_SQL}
                          WHEN w.give_up_at = {HELD_UNTIL_SQL} THEN clock_timestamp() + %(wait)s::interval
                          ELSE w.give_up_at - %(old_wait)s::interval + %(wait)s::interval END
    FROM waiting k WHERE w.partition_id = %(partition)s AND w.job_id = %(job)s AND w.scheduled_at = k.scheduled_at
)
UPDATE runs r SET upstreams = %(upstreams)s FROM waiting k
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = k.scheduled_at AND r.reason = 'upstream'
  AND ON_DAYS(r.scheduled_at)
"""

PUT_UPSTREAMS = """
UPDATE runs SET upstreams = %s WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND ON_DAYS(scheduled_at)
"""
