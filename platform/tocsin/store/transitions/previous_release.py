"""Second stored form of a suspension: a prefix of `lease_owner` for a callback, and two sentences in `error`.

The trigger `previous_release` of `runs` derives the column `suspension` from this form, so statements write both.
Workers of 0.4.0 need the trigger: when they drain, they write only the sentence. The prefix outlasts the trigger,
because the function `tell_workflow` reads it and the API shows it in `attempts[].worker`.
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
