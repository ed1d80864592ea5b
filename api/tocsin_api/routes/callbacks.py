"""Callbacks of targets: completion and progress of a run.

The callback token is the only authorization and is valid for one attempt of one run. Every invalid token gets the
same response, whether it is missing, used, expired or belongs to another run.
"""

from __future__ import annotations

import json
from typing import Any, Literal

from pydantic import Field, JsonValue
from sqlalchemy import Connection

from tocsin.model.duration import Document, Flag, Whole
from tocsin.security.callback_token import read_callback_token
from tocsin.security.masking import Mask
from tocsin.store.attempts import callbacks
from tocsin.store.jobs import idempotency
from tocsin.store.runs.output import HeadTail, Output, oversize_error, result_limit
from tocsin.store.secrets import sent
from tocsin.store.secrets.reading import read
from tocsin.store.secrets.uses import uses_of
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation, idempotency_key
from tocsin_api.http.responses import ApiError, ApiResponse

TOKEN_HEADER = "Tocsin-Callback-Token"
MESSAGE_CHARS = 500
MAX_DELAY = 3_155_760_000  # seconds


class CompletionBody(Document):
    """Outcome of a run, reported by its target."""

    status: Literal["succeeded", "failed"] = Field(description="`succeeded` or `failed`.")
    error: str | None = Field(None, description=f"Error message; shortened to {MESSAGE_CHARS} characters.")
    output: JsonValue = Field(
        None, description="Output stored with the run: strings as text, other values as JSON."
    )
    content_type: str | None = Field(
        None,
        max_length=200,
        description="Media type of the output; default: `text/plain` or `application/json`.",
    )
    retry: bool = Field(True, description="Whether a failed run should be retried, if it has attempts left.")


def complete(call: Call) -> ApiResponse:
    """POST /runs/{runId}/complete"""
    key = call.run
    body = call.body
    token = read_callback_token(call.headers.get(TOKEN_HEADER))
    namespace, mask = _team_and_mask(call)
    limit = call.settings.policy.output_limit(namespace, call.settings.output_limit)

    def work(conn: Connection) -> ApiResponse:
        step_kind = None if body.output is None else callbacks.step_kind(conn, key)
        report = report_of(body, step_kind, limit, mask)
        if token is None or not callbacks.complete(conn, key, token, report):
            raise _bad_token()
        return ApiResponse(status=204)

    return call.idempotent(key.partition, work)


class ProgressBody(Document):
    """Progress of a run, reported by its target."""

    percent: Whole | None = Field(None, ge=0, le=100, description="Completed share of the work.")
    note: str | None = Field(None, description=f"Status message; shortened to {MESSAGE_CHARS} characters.")
    extend: Flag = Field(
        False,
        description="Restart the timeout of the attempt. `retryPolicy.total` still applies.",
    )
    state: Literal["waiting", "started"] | None = Field(
        None,
        description="For the Celery hook, without `percent` and `extend`. Restarts the timeout after `delaySec`.",
    )
    delay_sec: float = Field(0, ge=0, le=MAX_DELAY, description="Time until a waiting task is due.")


def progress(call: Call) -> ApiResponse:
    """POST /runs/{runId}/progress"""
    key = call.run
    body = call.body
    token = read_callback_token(call.headers.get(TOKEN_HEADER))
    _, mask = _team_and_mask(call)
    report = callbacks.Progress(
        percent=body.percent,
        note=_message(body.note, mask),
        extend=body.extend,
    )

    def work(conn: Connection) -> ApiResponse:
        if token is None:
            raise _bad_token()
        if body.state is None:
            is_stored = callbacks.report(conn, key, token, report)
        else:
            is_stored = callbacks.set_state(
                conn, key, token, has_begun=body.state == "started", delay=body.delay_sec, note=report.note
            )
        if not is_stored:
            raise _bad_token()
        return ApiResponse(status=204)

    return call.transaction(key.partition, work)


def check_token(call: Call) -> None:
    """Raise ApiError `bad_token` unless the token is valid or the request is a repetition; needs no body."""
    key, token = call.run, read_callback_token(call.headers.get(TOKEN_HEADER))
    request_key = idempotency_key(call, "POST", b"").key

    def is_valid(conn: Connection) -> bool:
        if token is not None and callbacks.has_token(conn, key, token):
            return True
        return request_key is not None and idempotency.has_response(conn, key.partition, request_key)

    if not call.transaction(key.partition, is_valid):
        raise _bad_token()


def _bad_token() -> ApiError:
    return ApiError("bad_token", f"{TOKEN_HEADER} is not valid for the current attempt of this run")


def _team_and_mask(call: Call) -> tuple[str, Mask | None]:
    """Return the run's team, and a mask for the secrets that the target received, None if the job uses none.

    The mask also covers the job's current secrets, since a report may arrive before the worker has stored
    which secrets it sent. Raises SecretKeyError and ShardUnavailableError.
    """
    key = call.run
    settings = call.settings

    def work(conn: Connection) -> tuple[bytes | None, tuple[str, list[str]]]:
        return callbacks.sent_secrets(conn, key), uses_of(conn, key.job_id)

    stored, (namespace, names) = call.transaction(key.partition, work)
    if not names and not stored:
        return namespace, None
    keys = settings.secret_keys
    current = read(settings.shards, keys, namespace, names, leave_out_missing=True)
    return namespace, current.and_also(*sent.values(keys, key, stored)).mask


def _message(text: str | None, mask: Mask | None) -> str | None:
    """Return a masked text, without its middle if it is long: a traceback names its cause at the end."""
    if text and mask:
        text = mask.text(text)
    if text is None or len(text) <= MESSAGE_CHARS:
        return text
    return f"{text[: MESSAGE_CHARS // 2 - 1]}…{text[-MESSAGE_CHARS // 2 :]}"


def report_of(body: CompletionBody, step_kind: str | None, limit: int, mask: Mask | None) -> callbacks.Report:
    """Return the outcome to store. A workflow receives the whole output of its step, or a failure."""
    if step_kind is not None:
        limit = result_limit(limit)
    # `tocsin_track` before 0.4.0 sends a result as it is, and the text "123" must not become a number.
    is_text = isinstance(body.output, str) and (step_kind != "celery" or body.content_type is not None)
    output = _output(body, is_text, limit, mask)
    succeeded = body.status == "succeeded"
    if succeeded and step_kind is not None and output is not None and output.truncated:
        return callbacks.Report(succeeded=False, error=oversize_error(output), retry=False)
    return callbacks.Report(
        succeeded=succeeded,
        error=_message(body.error, mask),
        output=output,
        retry=body.retry,
        traceback=_traceback(body.output) if step_kind == "celery" and not succeeded else None,
    )


def _traceback(output: Any) -> str | None:
    """Return the traceback in the hook's report of a failure."""
    try:
        return str(json.loads(output)["traceback"]).replace("\0", "") or None
    except ValueError, TypeError, LookupError, RecursionError:
        return None


def _output(body: Any, is_text: bool, limit: int, mask: Mask | None) -> Output | None:
    if body.output is None:
        return None
    capture = HeadTail(limit, mask)
    if is_text:
        capture.add(body.output.encode())
        return capture.output(body.content_type or "text/plain; charset=utf-8")
    capture.add(json.dumps(body.output, ensure_ascii=False, separators=(",", ":")).encode())
    return capture.output(body.content_type or "application/json")


OPERATIONS = (
    Operation(
        "completeRun",
        "POST",
        "/runs/{run_id}/complete",
        complete,
        "Report the outcome of a run, with its callback token",
        tag="runs",
        status=204,
        request=CompletionBody,
        problems=("bad_token", "not_found", *KEY_PROBLEMS),
        idempotent=True,
        token=True,
        has_values=True,
    ),
    Operation(
        "reportProgress",
        "POST",
        "/runs/{run_id}/progress",
        progress,
        "Report the progress of a run, with its callback token",
        tag="runs",
        status=204,
        request=ProgressBody,
        problems=("bad_token", "not_found", "no_total"),
        token=True,
    ),
)
