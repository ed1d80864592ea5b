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
from tocsin.store.runs.output import HeadTail, Output
from tocsin.store.secrets import sent
from tocsin.store.secrets.reading import read
from tocsin.store.secrets.uses import uses_of
from tocsin.workflows.history import MAX_VALUE_BYTES
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse

TOKEN_HEADER = "Tocsin-Callback-Token"


class CompletionBody(Document):
    """Outcome of a run, reported by its target."""

    status: Literal["succeeded", "failed"] = Field(description="`succeeded` or `failed`.")
    error: str | None = Field(None, max_length=500, description="Error message.")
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
    key, body = call.run, call.body
    token = read_callback_token(call.headers.get(TOKEN_HEADER))
    mask = _mask(call)

    def work(conn: Connection) -> ApiResponse:
        step_kind = None if body.output is None else callbacks.step_kind(conn, key)
        report = _report(body, step_kind, call.settings.output_limit, mask)
        if token is None or not callbacks.complete(conn, key, token, report):
            raise _bad_token()
        return ApiResponse(status=204)

    return call.idempotent(key.partition, work)


class ProgressBody(Document):
    """Progress of a run, reported by its target."""

    percent: Whole | None = Field(None, ge=0, le=100, description="Completed share of the work.")
    note: str | None = Field(None, max_length=500, description="Short status message.")
    extend: Flag = Field(
        False,
        description="Restart the timeout of the attempt. `retryPolicy.total` still applies.",
    )


def progress(call: Call) -> ApiResponse:
    """POST /runs/{runId}/progress"""
    key, body = call.run, call.body
    token, mask = read_callback_token(call.headers.get(TOKEN_HEADER)), _mask(call)
    report = callbacks.Progress(
        percent=body.percent,
        note=mask.text(body.note) if mask and body.note else body.note,
        extend=body.extend,
    )

    def work(conn: Connection) -> ApiResponse:
        if token is None or not callbacks.report(conn, key, token, report):
            raise _bad_token()
        return ApiResponse(status=204)

    return call.transaction(key.partition, work)


def _bad_token() -> ApiError:
    return ApiError("bad_token", f"{TOKEN_HEADER} is not valid for the current attempt of this run")


def _mask(call: Call) -> Mask | None:
    """Return a mask for the secrets that the target received, None if the job uses none.

    It also covers the secrets that the job refers to now, since a report may arrive before the worker has stored
    which secrets it sent. Raises SecretKeyError and ShardUnavailableError.
    """
    key, settings = call.run, call.settings

    def work(conn: Connection) -> tuple[bytes | None, tuple[str, list[str]]]:
        return callbacks.sent_secrets(conn, key), uses_of(conn, key.job_id)

    stored, (namespace, names) = call.transaction(key.partition, work)
    if not names and not stored:
        return None
    keys = settings.secret_keys
    current = read(settings.shards, keys, namespace, names, leave_out_missing=True)
    return current.and_also(*sent.values(keys, key, stored)).mask


def _report(body: CompletionBody, step_kind: str | None, limit: int, mask: Mask | None) -> callbacks.Report:
    """Return the outcome to store. A workflow receives the whole output of its step, or a failure."""
    if step_kind is not None:
        limit = max(limit, MAX_VALUE_BYTES)
    # `tocsin_track` before 0.4.0 sends a result as it is, and the text "123" must not become a number.
    is_text = isinstance(body.output, str) and (step_kind != "celery" or body.content_type is not None)
    output, succeeded = _output(body, is_text, limit, mask), body.status == "succeeded"
    if succeeded and step_kind is not None and output is not None and output.truncated:
        error = f"the result has {output.size} bytes, and the limit is {limit}: store it and return its key"
        return callbacks.Report(succeeded=False, error=error, retry=False)
    return callbacks.Report(
        succeeded=succeeded,
        error=mask.text(body.error) if mask and body.error else body.error,
        output=output,
        retry=body.retry,
    )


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
        "completeRun", "POST", "/runs/{run_id}/complete", complete,
        "Report the outcome of a run, with its callback token", tag="runs", status=204, request=CompletionBody,
        problems=("bad_token", "not_found", *KEY_PROBLEMS), idempotent=True, token=True,
    ),
    Operation(
        "reportProgress", "POST", "/runs/{run_id}/progress", progress,
        "Report the progress of a run, with its callback token", tag="runs", status=204, request=ProgressBody,
        problems=("bad_token", "not_found", "no_total"), token=True,
    ),
)  # fmt: skip
