"""Every statement that inserts or changes a row of `runs`; docs/internals/architecture.md lists the transitions.

| Module | Transitions |
|---|---|
| `creation` | a new run |
| `queueing` | a run that waits becomes due, or queued |
| `upstream` | a wait for upstream jobs ends |
| `attempts` | a claim, and the end of an attempt |
| `workflows` | the end of a workflow task, a pause and a resume |
| `edits` | the effects of an edit, pause, resume or deletion of the job |
| `cancellation` | a run ends on request, or for a newer one |
| `repeats` | a run that has ended begins again |
| `details` | none: other columns change |

The constraints of `runs` tie the status to `finished_at` and to the lease. `ON_DAYS` is explained in
`shards/day_ranges.py`.
"""
