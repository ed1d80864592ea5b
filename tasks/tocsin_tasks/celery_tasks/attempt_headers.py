"""Headers that tocsin adds to the messages of Celery tasks. The hook reads them (`headers`)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from tocsin.config.settings import Settings
from tocsin.model.celery_attempts import sets_attempts
from tocsin.model.policy import allows_attempt
from tocsin.model.tasks.celery_task import RESULT_HEADER, RETRIES_EXCEEDED, RUN_HEADER
from tocsin.security.callback_token import callback_token, probe_token
from tocsin.store.attempts.records import Claimed
from tocsin.telemetry import traces
from tocsin_tasks.celery_tasks.tracking.headers import ATTEMPT_HEADER, TOKEN_HEADER, URL_HEADER


class AttemptHeaders:
    """Source of the headers in one process."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.api = (settings.api_public_url or settings.api_url).rstrip("/")

    def of_job(self, claimed: Claimed, secret: bytes, task_id: str, *, is_tracked: bool) -> dict[str, str]:
        """Return the headers for the task of a job."""
        if not is_tracked:
            return _of_run(claimed, task_id)
        policy = claimed.policy
        non_retryable = [] if sets_attempts(policy.max_attempts, policy.retry_on) else [RETRIES_EXCEEDED]
        return self._tracked(claimed, secret, task_id, {"nonRetryable": non_retryable})

    def of_step(
        self, claimed: Claimed, secret: bytes, task_id: str, non_retryable: Sequence[str]
    ) -> dict[str, str]:
        """Return the headers for the step of a canvas."""
        return self._tracked(claimed, secret, task_id, {"step": {"nonRetryable": non_retryable}})

    def of_probe(self, claimed: Claimed) -> dict[str, str]:
        """Return the headers with which the hook of any release reports a probe."""
        assert claimed.sent is not None
        token = probe_token(claimed.sent.token, claimed.sent.delivery.sequence)
        return {URL_HEADER: f"{self.api}/v1/runs/{claimed.lease.key}/probe", TOKEN_HEADER: token}

    def _tracked(
        self, claimed: Claimed, secret: bytes, task_id: str, rules: dict[str, Any]
    ) -> dict[str, str]:
        url = f"{self.api}/v1/runs/{claimed.lease.key}"
        facts = {
            "taskId": str(task_id),
            "progressUrl": f"{url}/progress",  # for the hook of 0.5.0
            "timeoutSec": claimed.timeout,
            "leaseSec": self._settings.run_lease,
            "heartbeatSec": self._settings.heartbeat_interval,
            "isRepeated": claimed.number > 1 or claimed.is_sent,
            "hasMoreAttempts": allows_attempt(claimed.policy, claimed.number + 1),
        }
        return {
            **_of_run(claimed, task_id),
            URL_HEADER: f"{url}/complete",
            TOKEN_HEADER: callback_token(secret),
            ATTEMPT_HEADER: json.dumps(facts | rules),
            **({RESULT_HEADER: "1"} if claimed.lease.of else {}),
        }


def _of_run(claimed: Claimed, task_id: str) -> dict[str, str]:
    lease = claimed.lease
    run_id = {} if task_id == str(lease.key) else {RUN_HEADER: str(lease.key)}
    return {**traces.headers(lease.key, lease.attempt, lease.token), **run_id}
