"""Quotas of teams from the operator's policy.

Requests are counted per process, in minutes that start with a team's first request, so several API processes together
allow a multiple of the limit. Jobs and secrets are counted in the transaction that writes them, under a lock of the
team. Far from the limit, new jobs share commits instead (`has_room`).

Weakness: each shard has its own lock, so concurrent requests that write to different shards can exceed the limit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from threading import Lock

from pydantic import Field
from sqlalchemy import Connection

from tocsin import clock
from tocsin.model.duration import Document
from tocsin.model.job import JobDocument
from tocsin.model.responses import Out
from tocsin.security.operator_policy import OperatorPolicy
from tocsin.store.access import usage
from tocsin.store.jobs import JobRef
from tocsin.store.shards import spares
from tocsin_api.http.batching import MAX_WAITING
from tocsin_api.http.request import Call, Operation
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
                began = now
                count = 0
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
    policy = call.settings.policy
    team = call.namespace
    shards = call.settings.shards
    quota = policy.quota_of(team)
    limits = quota.model_dump(mode="json")
    used = {
        "jobs": usage.total(spares.without_empty(shards), team, "jobs") if quota.jobs is not None else None,
        "secrets": usage.total(spares.without_empty(shards), team, "secrets")
        if quota.secrets is not None
        else None,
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


def has_room(call: Call) -> bool:
    """Return whether the quota has room for all jobs that may be waiting for a shared commit, which counts none."""
    limit = call.settings.policy.quota_of(call.namespace).jobs
    return limit is None or (
        limit >= MAX_WAITING
        and usage.total(spares.without_empty(call.settings.shards), call.namespace, "jobs") + MAX_WAITING
        <= limit
    )


def counted_jobs(call: Call, refs: Sequence[JobRef]) -> int:
    """Return how many of these jobs count towards the team's quota; 0 without a quota."""
    limit = call.settings.policy.quota_of(call.namespace).jobs
    return 0 if limit is None else usage.counted_jobs(call.settings.shards, call.namespace, refs)


def within_quota[T](
    call: Call, resource: usage.Resource, partition: int, work: Callable[[Connection], T], planned: int = 0
) -> Callable[[Connection], T]:
    """Return `work` with a check that raises ApiError `quota_exceeded` if it increases the usage beyond the limit.

    `planned` is the number that the same request adds in other shards.
    """
    policy = call.settings.policy
    team = call.namespace
    shards = call.settings.shards
    if (limit := getattr(policy.quota_of(team), resource)) is None:
        return work
    elsewhere = usage.total({*spares.without_empty(shards)} - {shards.shard_of(partition)}, team, resource)

    def limited_work(conn: Connection) -> T:
        before = usage.count(conn, team, resource, lock=True) + elsewhere
        result = work(conn)
        if usage.count(conn, team, resource) + elsewhere + planned > max(before, limit):
            fix = f"delete unused {resource}, or ask {policy.quotas.contact} for a higher limit"
            raise ApiError("quota_exceeded", f"team {team} has {before} of {limit} {resource}", fix=fix)
        return result

    return limited_work


def check_payload(call: Call, document: JobDocument, messages: Sequence[Document] = ()) -> None:
    """Raise ApiError `payload_too_large` if the job's task, with the messages of its start, exceeds the quota."""
    limit = call.settings.policy.quota_of(call.namespace).payload_bytes
    if limit is None:
        return
    size = sum(
        len(encode(part.model_dump(mode="json", exclude_defaults=True)))
        for part in (document.task, *messages)
    )
    if size > limit:
        raise ApiError(
            "payload_too_large",
            f"the {'start' if messages else 'task'} of {document.name} has {size} bytes; "
            f"the limit of team {call.namespace} is {limit} bytes",
            fix="store the data elsewhere and send a reference, or ask "
            f"{call.settings.policy.quotas.contact} for a higher limit",
        )


OPERATIONS = (
    Operation(
        "getQuota",
        "GET",
        "/quota",
        read,
        "Get the team's quotas and usage",
        tag="access",
        response=QuotaOut,
    ),
)
