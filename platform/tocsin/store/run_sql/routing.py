"""SQL for the workers that get a run, and for the limit that it passes first."""

# The pool of the run `r` of the job `j`, as `config.queues.release_pool` names it.
POOL = "concat_ws('@', coalesce(r.own ->> 'pool', j.pool), nullif(r.release, 'celery:'))"

# Key of the concurrency limit for runs of job `j`; NULL for most jobs. `teams` may contain `*`: all.
LIMIT_KEY = """CASE WHEN j.gate IS NOT NULL
                    OR (%(teams)s::text[] && ARRAY['*', j.namespace] AND j.task_kind <> 'workflow')
                THEN j.namespace || '/' || coalesce(j.gate, '') END"""
