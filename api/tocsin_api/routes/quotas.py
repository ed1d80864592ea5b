"""Quotas of teams from the operator's policy.

Requests are counted per process, in minutes that start with a team's first request, so several API processes together
allow a multiple of the limit. Jobs and secrets are counted in the database when a new one is created.

Weakness: concurrent requests do not see each other's new jobs, so a team can slightly exceed its limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from threading import Lock

from pydantic import Field

from tocsin import clock
from tocsin.model.job import JobDocument
from tocsin.model.responses import Out
from tocsin.security.operator_policy import OperatorPolicy
from tocsin.store.access import usage
from tocsin.store.jobs import JobRef
from tocsin_api.http.operation import Operation
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, encode, serialize

MINUTE = 60.0


class QuotaItem(Out):
    """Limit with its current usage."""

    name: str = Field(description="Name of the limit in the operator's policy file.", examples=["jobs"])
    limit: int | None = Field(description="null: no limit.")
    used: int | None = Field(
        description="Current usage; null if there is no limit or the usage is not counted."
    )


class QuotaOut(Out):
    """Quotas and usage of a team."""

    items: list[QuotaItem]
    contact: str = Field(description="Contact for requesting higher limits.")


class RequestCounter:
    """Counter of requests per team and minute."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._minutes: dict[tuple[str, str], tuple[float, int]] = {}

    def take(self, policy: OperatorPolicy, team: str, writes: bool) -> dict[str, str]:
        """Count a request and return the rate-limit headers. Raises ApiError `too_many_requests`."""
        quota = policy.quota_of(team)
        kind, limit = ("write", quota.writes_per_minute) if writes else ("read", quota.reads_per_minute)
        if limit is None:
            return {}
        now = clock.monotonic()
        with self._lock:
            began, count = self._minutes.get((team, kind), (now, 0))
            if now - began >= MINUTE:
                began, count = now, 0
            self._minutes[team, kind] = (began, min(count + 1, limit))
        seconds_left = ceil(began + MINUTE - now)
        headers = {
            "ratelimit-policy": f'"{kind}";q={limit};w={MINUTE:.0f}',
            "ratelimit": f'"{kind}";r={max(0, limit - count - 1)};t={seconds_left}',
        }
        if count >= limit:
            raise ApiError(
                "too_many_requests",
                f"team {team} has reached its limit of {limit} {kind} requests per minute",
                fix=f"wait {seconds_left} s, or ask {policy.quotas.contact} for a higher limit",
                headers={**headers, "retry-after": str(seconds_left)},
            )
        return headers

    def used(self, team: str, kind: str) -> int:
        """Return the number of requests in the current minute."""
        with self._lock:
            began, count = self._minutes.get((team, kind), (0.0, 0))
        return count if clock.monotonic() - began < MINUTE else 0


REQUESTS = RequestCounter()


def read(call: Call) -> ApiResponse:
    """GET /quota"""
    policy, team, shards = call.settings.policy, call.namespace, call.settings.shards
    quota = policy.quota_of(team)
    limits = quota.model_dump(mode="json")
    used = {
        "jobs": usage.jobs(shards, team) if quota.jobs is not None else None,
        "secrets": usage.secrets(shards, team) if quota.secrets is not None else None,
        "runsAtOnce": usage.live_runs(shards, team) if quota.runs_at_once is not None else None,
        "runsPerMinute": usage.started_runs(shards, team) if quota.runs_per_minute is not None else None,
        "readsPerMinute": REQUESTS.used(team, "read"),
        "writesPerMinute": REQUESTS.used(team, "write"),
    }
    items = [
        serialize(QuotaItem, name=name, limit=limit, used=None if limit is None else used.get(name))
        for name, limit in limits.items()
    ]
    return as_json(serialize(QuotaOut, policy.quotas, items=items))


def refusal(call: Call, new: int, rescheduled: Sequence[JobRef] = ()) -> ApiError | None:
    """Return the error that prevents the creation of `new` jobs, None if the quota allows them.

    One-off jobs that have ended count as new if they are among the `rescheduled` ones.
    """
    limit = call.settings.policy.quota_of(call.namespace).jobs
    if limit is not None and rescheduled:
        new += usage.ended_jobs(call.settings.shards, call.namespace, rescheduled)
    if limit is None or new <= 0:
        return None
    existing = usage.jobs(call.settings.shards, call.namespace, limit)
    return (
        None
        if existing + new <= limit
        else _exceeded(call, f"{existing} of {limit} jobs", "delete unused jobs")
    )


def check_secrets(call: Call, name: str) -> None:
    """Raise ApiError `quota_exceeded` if the quota does not allow another secret."""
    limit = call.settings.policy.quota_of(call.namespace).secrets
    if limit is not None and usage.secrets(call.settings.shards, call.namespace, excluded=name) >= limit:
        raise _exceeded(call, f"{limit} of {limit} secrets", "delete unused secrets")


def check_payload(call: Call, document: JobDocument) -> None:
    """Raise ApiError `payload_too_large` if the job's task exceeds the quota."""
    limit = call.settings.policy.quota_of(call.namespace).payload_bytes
    if limit is None:
        return
    if (size := len(encode(document.task.model_dump(mode="json", exclude_defaults=True)))) > limit:
        raise ApiError(
            "payload_too_large",
            f"the task of {document.name} has {size} bytes; the limit of team {call.namespace} is {limit} bytes",
            fix="store the data elsewhere and send a reference, or ask "
            f"{call.settings.policy.quotas.contact} for a higher limit",
        )


def _exceeded(call: Call, usage_text: str, alternative: str) -> ApiError:
    contact = call.settings.policy.quotas.contact
    return ApiError(
        "quota_exceeded",
        f"team {call.namespace} has {usage_text}",
        fix=f"{alternative}, or ask {contact} for a higher limit",
    )


OPERATIONS = (
    Operation(
        "getQuota", "GET", "/quota", read, "Get the team's quotas and usage", tag="access", response=QuotaOut,
    ),
)  # fmt: skip
