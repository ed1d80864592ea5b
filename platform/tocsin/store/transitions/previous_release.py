"""How 0.3.0 stores a suspension, which it must still find while it runs next to this release.

It does not know the column `suspension`. It reads a prefix of `lease_owner` for a callback, and compares `error` with
two sentences. This release writes both forms and reads only the column. The trigger `previous_release` of `runs` sets
the column when 0.3.0 writes a run. The next release can remove that trigger and this module.
"""

from tocsin.model.status import Suspension

# The `lease_owner` of the run `r` while it awaits a callback.
CALLBACK_OWNER = (
    "CASE WHEN r.suspension = 'callback' THEN r.lease_owner ELSE 'callback:' || r.lease_owner END"
)
ERRORS = {
    Suspension.PAUSE: "its workflow is paused",
    Suspension.DEPLOYMENT: "the worker was stopped; another one resumes the attempt",
}
