"""Statements that accompany the repetition of runs (`requested_runs.py`)."""

from __future__ import annotations

FORGET_DEAD = """
DELETE FROM dead_runs d USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
       AS k (partition_id, job_id, scheduled_at)
WHERE d.partition_id = k.partition_id AND d.job_id = k.job_id AND d.scheduled_at = k.scheduled_at
"""
# Index: jobs_pkey; in key order. A run is never added to a job that is being deleted.
SHARE_JOBS = """
SELECT 1 FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[])) AS k (partition_id, job_id)
  ON j.partition_id = k.partition_id AND j.job_id = k.job_id
ORDER BY j.partition_id, j.job_id FOR SHARE OF j
"""
