"""Problem types of the API: code, status, title, meaning and fix.

`code` is the stable contract. `docs/reference/errors.md` and `GET /problems/{code}` are generated from this table, so
the `type` of every problem resolves. `fix` is the default advice; an error may carry a more specific one.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ProblemType:
    """Type of problem. `retry_after`: seconds after which the unchanged request may succeed."""

    code: str
    status: int
    title: str
    meaning: str
    fix: str
    retry_after: int | None = None


def _type(
    code: str, status: int, title: str, meaning: str, fix: str, retry: int | None = None
) -> ProblemType:
    return ProblemType(code=code, status=status, title=title, meaning=meaning, fix=fix, retry_after=retry)


TYPES: dict[str, ProblemType] = {
    kind.code: kind
    for kind in (
        _type(
            "invalid_json",
            400,
            "Invalid JSON body",
            "The body must be UTF-8 JSON (RFC 8259) without duplicate keys, NaN, Infinity, NUL characters or "
            "lone surrogates, nested at most 64 levels deep.",
            "correct the JSON at the position that the detail names",
        ),
        _type(
            "bad_header",
            400,
            "Invalid header",
            '`If-Match` and `If-None-Match` hold entity tags such as `"7"`; `Idempotency-Key` holds 1 to 255 '
            "printable ASCII characters.",
            "correct the header that the detail names",
        ),
        _type(
            "bad_cursor",
            400,
            "Invalid cursor",
            "A cursor is the `nextCursor` of the previous page and is valid only for the same path and filters.",
            "start again without a cursor, and keep the same filters for all pages",
        ),
        _type(
            "unauthenticated",
            401,
            "Authentication required",
            "The API requires a bearer token: either a tocsin token or a token of the configured OpenID provider.",
            "send Authorization: Bearer tcn_…, or use `tocsin login`",
        ),
        _type(
            "forbidden",
            403,
            "Permission denied",
            "Viewers read; editors also change jobs, runs and workflows; admins also manage secrets and tokens. "
            "Operations that affect all teams require an admin of the operators' team.",
            "ask an admin of your team for another role",
        ),
        _type(
            "bad_token",
            403,
            "Invalid callback token",
            "A callback token is valid for one attempt of one run, once, while that attempt is in progress.",
            "send the Tocsin-Callback-Token of the current attempt's call; a used or expired one cannot be renewed",
        ),
        _type(
            "not_found",
            404,
            "Not found",
            "No job, run or path has this name.",
            "check the ID or the name; GET /jobs lists the jobs",
        ),
        _type(
            "method_not_allowed",
            405,
            "Method not allowed",
            "The `Allow` header lists the methods that the path supports.",
            "use a method from the Allow header",
        ),
        _type(
            "name_taken",
            409,
            "Job name already in use",
            "Job names are unique within a namespace. Deleted jobs do not count.",
            "choose another name, or change the existing job with PATCH",
        ),
        _type(
            "run_exists",
            409,
            "A run for this scheduled time already exists",
            "A job has at most one run for each scheduled time.",
            "read the existing run, or rerun it with POST /runs/{id}/retry",
        ),
        _type(
            "backfill_exists",
            409,
            "Another backfill covers this range",
            "Backfills of a job that have not ended cannot have scheduled times in common.",
            "wait until the other backfill has ended, or cancel it",
        ),
        _type(
            "backfill_final",
            409,
            "Backfill has ended",
            "A backfill that has ended or was cancelled cannot be paused, resumed or cancelled.",
            "start another backfill",
        ),
        _type(
            "workflow_id_taken",
            409,
            "Workflow ID already in use",
            "A workflow with this ID is running or has ended, and the request does not allow another run; the ID "
            "is the name of a declared job; or a later start has replaced the call of the run to retry.",
            "use another ID, or set `ifRunning` and `ifEnded`",
        ),
        _type(
            "workflow_ended",
            409,
            "The workflow has ended",
            "An ended workflow receives no signals or updates; it still answers queries.",
            "read its result, or start another workflow",
        ),
        _type(
            "workflow_not_paused",
            409,
            "The workflow is not paused",
            "Only a paused workflow can be resumed.",
            "no action is needed",
        ),
        _type(
            "workflow_paused",
            409,
            "The workflow is paused",
            "No attempt of an activity begins while its workflow is paused.",
            "resume the workflow first",
        ),
        _type(
            "cannot_start_now",
            409,
            "The run cannot start now",
            "Only a wait for a backoff or for upstream jobs can be ended. A pause and limits still apply.",
            "check what the run waits for: GET /runs/{runId}/why",
        ),
        _type(
            "release_unserved",
            409,
            "The release has no worker",
            "Workflows would wait on a release that no worker in service has.",
            "first start a worker with this TOCSIN_RELEASE",
        ),
        _type(
            "no_backoff",
            409,
            "No activity waits for its next attempt",
            "Only an activity that has failed and waits for its backoff can be retried immediately.",
            "check what the workflow waits for; for an activity of a child, use the child's ID",
        ),
        _type(
            "no_reset_point",
            409,
            "The workflow cannot be reset to this event",
            "A workflow can be reset only to an input: a signal, a fired timer or a completed activity. The "
            "decisions of its code follow from the inputs.",
            "use the number of an input from the workflow's history",
        ),
        _type(
            "run_final",
            409,
            "The run has already ended",
            "Only a run that has not ended can be cancelled.",
            "read the run to see its outcome",
        ),
        _type(
            "run_not_final",
            409,
            "The run has not ended",
            "Only a run that has ended can be rerun.",
            "wait until the run has ended, or cancel it first",
        ),
        _type(
            "no_total",
            409,
            "The job has no total time limit",
            "A target can extend its attempt only within `retryPolicy.total`, which this job does not set.",
            "set retryPolicy.total of the job",
        ),
        _type(
            "count_differs",
            409,
            "The filter matched a different number of items",
            "A filter is sent with the expected number of matches, so that a change affects no items that the client "
            "has not seen.",
            "list the items again, and send the number that the detail names if you mean all of them",
        ),
        _type(
            "job_in_use",
            409,
            "Other jobs run after the job",
            "A job that others name in `after` can be deleted only with `force=true`.",
            "change the jobs that the detail names first",
        ),
        _type(
            "secret_in_use",
            409,
            "Jobs use the secret",
            "A secret that jobs refer to can be deleted only with `force=true`.",
            "change the jobs that the detail names first",
        ),
        _type(
            "secret_key",
            409,
            "Missing encryption key",
            "Secrets are encrypted with the operator's key (`TOCSIN_SECRET_KEY`). This server has no key, or not "
            "the key that this secret was encrypted with.",
            "set the same TOCSIN_SECRET_KEY for the API and all workers",
        ),
        _type(
            "conflict",
            409,
            "Conflict with the current state",
            "The resource was changed by another request, or its state does not allow this operation.",
            "read the current state and try again",
        ),
        _type(
            "key_in_flight",
            409,
            "The same request is in progress",
            "Another request with this Idempotency-Key has not been answered yet.",
            "wait a second and send the same request again",
            retry=1,
        ),
        _type(
            "gone",
            410,
            "The run is past its retention period",
            "Runs are kept for a limited number of days after their end (`TOCSIN_RETENTION_DAYS`).",
            "use a more recent run of the job",
        ),
        _type(
            "stale_version",
            412,
            "The job has changed",
            "`If-Match` names an old version of the job. The `ETag` header has the current one.",
            "read the job again, and repeat the change on the current version",
        ),
        _type(
            "payload_too_large",
            413,
            "The body is too large",
            "The size of a body is limited (`TOCSIN_BODY_LIMIT`, in bytes), with or without a Content-Length header. "
            "By default, the start of a workflow, a message to a workflow and a callback can have 16 MiB.",
            "send a smaller body",
        ),
        _type(
            "too_many_steps",
            422,
            "Too many scheduled times",
            "A request may spend 500,000 steps on evaluating schedules: about one for each scheduled time, "
            "expression of `any` and excluded day that it visits.",
            "choose a shorter range, or fewer times or jobs",
        ),
        _type(
            "unsupported_media_type",
            415,
            "Unsupported media type",
            "Bodies are `application/json`; PATCH also accepts `application/merge-patch+json`.",
            "send the header Content-Type: application/json",
        ),
        _type(
            "validation",
            422,
            "Invalid request",
            "`errors` lists each invalid field with the problem and the fix. Nothing was written.",
            "correct each field listed in errors",
        ),
        _type(
            "key_reused",
            422,
            "Idempotency-Key already used for another request",
            "A key identifies one request for 24 hours. This request has the same key and a different body.",
            "generate a new key for each new request",
        ),
        _type(
            "quota_exceeded",
            409,
            "Quota exceeded",
            "The operator limits the number of jobs and secrets of a team. `GET /quota` shows the limits and the "
            "current usage.",
            "delete unused items, or request a higher limit",
        ),
        _type(
            "too_many_requests",
            429,
            "Too many requests",
            "The operator limits the number of requests that a team may send per minute. The headers "
            "`RateLimit-Policy` and `RateLimit` give the limit and the remaining number.",
            "send the request again after the time in Retry-After",
        ),
        _type(
            "internal",
            500,
            "Internal server error",
            "tocsin failed unexpectedly. The server's log contains the error under the request's ID.",
            "send the request again; if it fails again, report the request's ID",
        ),
        _type(
            "shard_unavailable",
            503,
            "Database shard unavailable",
            "The PostgreSQL shard that stores these rows cannot be reached, is not migrated or responds too slowly.",
            "send the request again after the time in Retry-After; GET /readyz names the cause",
            retry=2,
        ),
        _type(
            "broker_unavailable",
            503,
            "Message broker unavailable",
            "The API cannot reach RabbitMQ or Redis, or the queue does not exist.",
            "send the request again after the time in Retry-After; check the broker if the problem persists",
            retry=5,
        ),
        _type(
            "provider_unavailable",
            503,
            "OpenID provider unavailable",
            "Verifying the token requires the provider's signing keys (`TOCSIN_OIDC_ISSUER`), which cannot be "
            "fetched. tocsin tokens still work.",
            "send the request again after the time in Retry-After; check the provider if the problem persists",
            retry=5,
        ),
        _type(
            "overloaded",
            503,
            "Server overloaded",
            "The maximum number of requests is already waiting.",
            "send the request again after the time in Retry-After",
            retry=1,
        ),
    )
}
