"""Runner of HTTP tasks: one shared client per process, one total deadline per attempt.

The deadline (on the monotonic clock) limits everything together: resolving,
connecting, sending, redirects, reading. A response is read to its end (`body`). The guard (`address_guard`) decides
which addresses may be called, also after redirects.

The connections are tocsin's own (`connection`): they keep no cookies, and do not read the body of a redirect that is
followed. `proxy` opens them if the environment names a proxy.

With `completion: poll` a target that responded with 202 is polled until its work is done (`polling`).
"""

from __future__ import annotations

import os
import ssl
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import timedelta
from functools import lru_cache, partial
from typing import Any

import msgspec

from tocsin.config.proxies import read_proxies
from tocsin.config.settings import Settings
from tocsin.model.policy import Failure, may_retry
from tocsin.model.secret_reference import texts_with_braces
from tocsin.model.status import NOT_CONNECTED, Reason
from tocsin.model.target_url import split_site
from tocsin.model.tasks.http_task import HttpTask
from tocsin.model.tasks.polling import Polling
from tocsin.model.tasks.task import Task
from tocsin.model.tasks.task_kinds import admission_target
from tocsin.model.template import NoPeriodError, NoUpstreamError
from tocsin.security.callback_token import callback_token
from tocsin.store.attempts.claimed_tasks import CACHED_TASK
from tocsin.store.attempts.records import Claimed
from tocsin.store.runs.output import HeadTail
from tocsin_tasks.execution.admission import rank_of
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    AwaitCallback,
    Failed,
    Outcome,
    Resume,
    Succeeded,
    failed,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.http.address_guard import GuardedNetwork, Resolver, TargetRefusedError, system_resolver
from tocsin_tasks.http.body import Body
from tocsin_tasks.http.client_tls import BadCertificateError
from tocsin_tasks.http.connection import MalformedResponseError, ResponseError
from tocsin_tasks.http.connection_pool import ConnectionPool
from tocsin_tasks.http.deadlines import Deadlines
from tocsin_tasks.http.handshake_queue import HandshakeQueue
from tocsin_tasks.http.host_breaker import HostBreaker, HostUnavailableError, OnLimit
from tocsin_tasks.http.oauth import Grant, TokenError, Tokens
from tocsin_tasks.http.polling import classify_poll, start_polling
from tocsin_tasks.http.proxy import ProxiedNetwork
from tocsin_tasks.http.request import Requests, UnsendableError, post_request
from tocsin_tasks.http.response import Response, parse_retry_after
from tocsin_tasks.http.target import Hop, Origin, Target, next_hop, target_at

RETURN_DELAY = timedelta(seconds=1)  # of a run whose host accepts no connections
TOKEN_BYTES = 1_048_576  # limit for a response of a token endpoint


class HttpRunner(Runner):
    """HTTP runner shared by all attempts of a process."""

    def __init__(
        self,
        settings: Settings,
        resolver: Resolver = system_resolver,
        on_limit: OnLimit = lambda *_: None,
        handshakes: HandshakeQueue | None = None,
    ) -> None:
        self._policy = settings.policy
        self._output_limit = settings.output_limit
        self._response_limit = settings.response_limit
        self._refused_site = lru_cache(4096)(settings.egress.refused_url)
        self._network = _network_of(settings, resolver)
        self._connections = ConnectionPool(
            self._network, idle_limit=settings.worker_slots, handshakes=handshakes
        )
        self._breaker = HostBreaker(on_limit)
        self._deadlines = Deadlines()
        self._tokens = Tokens(self._post)
        self._keys = settings.signing_keys
        self._api = (settings.api_public_url or settings.api_url).rstrip("/")

    def _checked_target(self, url: str) -> Target:
        """Parse a URL. Raises TargetRefusedError if the policy forbids it."""
        site, path = split_site(url)
        refusal = self._refused_site(site)
        if refusal is not None:
            raise TargetRefusedError(refusal[0])
        return target_at(site, path)

    def hosts_down(self) -> list[str]:
        """Return the hosts whose circuit breaker is open."""
        return self._breaker.down()

    async def close(self) -> None:
        """Close the idle connections."""
        self._connections.close()
        self._network.close()

    async def run(self, attempt: Attempt) -> Outcome:
        """Make the call. Raises nothing but cancellation."""
        claimed = attempt.claimed
        secrets = attempt.secrets
        attempt.has_effects = False
        try:
            task = _task_of(claimed)
            assert task is not None
            callback = self._callback(claimed, attempt.secret) if task.completion == "callback" else {}
            outgoing = Requests(task, claimed, keys=self._keys, callback=callback, secrets=secrets.values)
            if outgoing.pair is not None:
                attempt.secrets = secrets = secrets.and_also(outgoing.pair)
        except BadCertificateError as error:
            return failed(Reason.SECRET, str(error))
        except ValueError as error:
            return _unreadable(error)
        response = Response(kept=self._new_body(attempt), url=outgoing.first.url)
        if claimed.poll_url is not None and task.completion != "poll":
            # The rule for success is gone, and the default rule could take unfinished work for a success.
            message = "the job lost `completion: poll` while this run was polling, so the outcome is unknown"
            return failed(Reason.BAD_TASK, f"{message}; check the target before you retry the run")
        try:
            failure = await self._exchange(attempt, task, outgoing, response)
        except HostUnavailableError:
            message = f"{response.peer} {NOT_CONNECTED}"
            return Resume(error=message, delay=RETURN_DELAY, begun=False, has_started=not claimed.is_first)
        if claimed.poll_url is not None:
            return classify_poll(attempt, task.poll or Polling(), response, failure)
        if failure is not None:
            return failure
        if task.completion == "poll" and response.status == 202:
            return start_polling(attempt, task.poll or Polling(), outgoing.poll_url, response, secrets.values)
        return _classify_response(task, response)

    async def _exchange(
        self, attempt: Attempt, task: HttpTask, outgoing: Requests, response: Response
    ) -> Failed | None:
        """Send the request and read its response; return a failure if that is not complete by the deadline."""
        try:
            with self._deadlines.until(attempt.call_deadline):
                if outgoing.grant is None:
                    await self._call(attempt, task, outgoing, response)
                else:
                    await self._call_with_token(attempt, task, outgoing, outgoing.grant, response)
        except TokenError as error:
            return failed(Reason.TOKEN, str(error))
        except TimeoutError:
            return _timed_out(attempt.claimed, response)
        except TargetRefusedError as error:
            return failed(Reason.TARGET_REFUSED, str(error))
        except UnsendableError as error:
            return failed(Reason.BAD_TASK, f"the request cannot be sent: {error}")
        except (ResponseError, OSError) as error:
            reason = Reason.BAD_ANSWER if isinstance(error, MalformedResponseError) else Reason.CONNECTION
            return failed(reason, f"{response.peer}: {_message(error)}", http_status=response.status)
        except ValueError as error:
            return _unreadable(error)
        return None

    def _new_body(self, attempt: Attempt) -> Body:
        claimed = attempt.claimed
        limit = claimed.output_limit(self._policy.output_limit(claimed.namespace, self._output_limit))
        output = HeadTail(limit, attempt.secrets.mask)
        return Body(output, self._response_limit, is_evaluated=claimed.poll_url is not None)

    def _callback(self, claimed: Claimed, secret: bytes) -> dict[str, str]:
        """Return the headers that the target needs for its callback."""
        return {
            "Tocsin-Callback-Url": f"{self._api}/v1/runs/{claimed.lease.key}/complete",
            "Tocsin-Callback-Token": callback_token(secret),
        }

    async def _call_with_token(
        self, attempt: Attempt, task: HttpTask, outgoing: Requests, grant: Grant, response: Response
    ) -> None:
        """Call with an access token; if the target refuses it, call once more with a new one."""
        secrets = attempt.secrets
        token = await self._tokens.get(grant)
        for last in (False, True):
            attempt.secrets = secrets.and_also(token)
            outgoing.authorize(token)
            response.reset(self._new_body(attempt))
            await self._call(attempt, task, outgoing, response)
            if response.status != 401 or last:
                return
            token = await self._tokens.get(grant, refused=token)

    async def _post(self, grant: Grant) -> tuple[int, bytes]:
        """Send a request to a token endpoint, whose address must be allowed. Redirects are not followed."""
        target = self._checked_target(grant.url)
        response = Response(kept=Body(HeadTail(0), TOKEN_BYTES, is_evaluated=True), url=grant.url)
        origin = target.origin._replace(tls=grant.tls)
        request = post_request(target, *grant.request())
        try:
            await self._connections.call(origin, request, response, head_only=False)
        except (ResponseError, OSError) as error:
            raise TokenError(f"the token endpoint {target.host}: {_message(error)}") from None
        return response.status or 0, response.kept.content() or b""

    async def _call(self, attempt: Attempt, task: HttpTask, outgoing: Requests, response: Response) -> None:
        """Make the request and follow its redirects until there is a response to keep."""
        hop: Hop | None = outgoing.first
        redirects_left = task.max_redirects
        while hop is not None:
            response.url = hop.url
            target = self._checked_target(hop.url)
            if task.follow_redirects:
                response.follow = partial(_following, hop, redirects_left, task, has_body=bool(outgoing.body))
            origin = target.origin
            request = outgoing.request(hop, target)
            if hop.trusted and outgoing.tls is not None:
                origin = origin._replace(tls=outgoing.tls)
            # Only a run that has sent nothing can be returned.
            opening = partial(self._opening, attempt) if not attempt.has_effects else lambda _: nullcontext()
            attempt.has_effects = attempt.claimed.poll_url is None  # a poll only reads
            await self._connections.call(
                origin,
                request,
                response,
                head_only=hop.method == "HEAD",
                is_repeatable=_is_repeatable(attempt.claimed),
                rank=rank_of(attempt.slot.queue),
                deadline=attempt.call_deadline,
                opening=opening,
                on_connected=attempt.set_connected,
            )
            self._breaker.responded(origin, attempt.claimed_at)
            hop = response.next
            redirects_left = redirects_left - 1

    def _opening(self, attempt: Attempt, origin: Origin) -> AbstractAsyncContextManager[None]:
        target = admission_target(attempt.claimed.task, attempt.claimed.job_name)
        return self._breaker.opening(origin, target, attempt.call_deadline)


def _network_of(settings: Settings, resolver: Resolver) -> GuardedNetwork:
    proxies = read_proxies({} if settings.proxy_mode == "off" else os.environ)
    if not proxies.by_scheme:
        return GuardedNetwork(settings.egress, resolver)
    return ProxiedNetwork(settings.egress, resolver, proxies, by_name=settings.proxy_mode == "name")


def _is_repeatable(claimed: Claimed) -> bool:
    """Return whether the request is a poll, or the retry policy allows another call after a broken connection."""
    failure = Failure(reason=Reason.CONNECTION)
    return claimed.poll_url is not None or may_retry(claimed.policy, claimed.number, failure, claimed.elapsed)


def _following(
    hop: Hop, redirects_left: int, task: HttpTask, status: int, location: str, *, has_body: bool
) -> Hop | str:
    """Return the next hop, or the reason why a redirect is not followed."""
    if redirects_left == 0:
        return f"the limit of {task.max_redirects} redirects is reached"
    return next_hop(hop, status, location, has_body=has_body)


def _task_of(claimed: Claimed) -> HttpTask | None:
    """Return the validated task. Raises ValueError."""
    fields = claimed.task.get("http")
    if isinstance(fields, dict) and isinstance(fields.get("url"), str):
        return parse_task(fields)
    return Task.model_validate(claimed.task).http


def parse_task(fields: dict[str, Any]) -> HttpTask:
    """Return the HTTP task with these fields. Raises ValueError.

    Validation takes an eighth of a run's CPU, so its result is shared by all tasks that differ only in the path of
    the URL and in the literal values of their JSON body.
    """
    url = fields["url"]
    body = fields.get("json")
    site, path = split_site(url)
    shared_fields = {**fields, "url": f"{site}/" if path else url}
    if body is not None:
        shared_fields["json"] = texts_with_braces(body)
    text = msgspec.json.encode(shared_fields)
    task = _validated(text) if len(text) <= CACHED_TASK else _validated.__wrapped__(text)
    return task.model_copy(update={"url": url} if body is None else {"url": url, "json_body": body})


@lru_cache(1000)
def _validated(text: bytes) -> HttpTask:
    return HttpTask.model_validate_json(text)


def _classify_response(task: HttpTask, response: Response) -> Outcome:
    if task.completion == "callback" and response.status == 202:
        return AwaitCallback(http_status=response.status)
    status = str(response.status)
    output = response.output()
    if status in task.expect_status or f"{status[0]}xx" in task.expect_status:
        return Succeeded(http_status=response.status, output=output, error=response.kept.fault)
    failure = Failure(
        reason=Reason.HTTP_STATUS,
        http_status=response.status,
        retry_after=parse_retry_after(response.retry_after),
    )
    message = f"the target responded with {status}, expected {', '.join(task.expect_status)}"
    if response.note:
        message = f"{message}; the redirect was not followed: {response.note}"
    return Failed(failure=failure, error=message, output=output)


def _timed_out(claimed: Claimed, response: Response) -> Failed:
    received = (
        "no response"
        if response.status is None
        else f"status {response.status} and {response.kept.size} bytes"
    )
    message = f"the attempt exceeded its timeout of {claimed.timeout:g} s after receiving {received}"
    return Failed(
        failure=Failure(reason=Reason.TIMEOUT, http_status=response.status),
        error=message,
        output=response.output(),
    )


def _unreadable(error: Exception) -> Failed:
    if isinstance(error, NoUpstreamError | NoPeriodError):
        return failed(Reason.BAD_TASK, str(error))
    kind = type(error).__name__
    return failed(Reason.BAD_TASK, f"this worker cannot read the job's HTTP task ({kind})")


def _message(error: Exception) -> str:
    """Return the error message without the address that a name resolved to."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS failed: {error.reason or error}"
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno).lower()
    return str(getattr(error, "strerror", None) or error)
