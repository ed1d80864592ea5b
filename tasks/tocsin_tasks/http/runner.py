"""Runner of HTTP tasks: one shared client per process, one total deadline per attempt.

The deadline (on the monotonic clock) limits everything together: waiting for the host's concurrency limit, resolving,
connecting, sending, redirects, reading. At most `response_limit` bytes of a response are read, and `output_limit` of
them kept, half from the beginning and half from the end. The body is kept as it arrives (`Accept-Encoding:
identity`), so a small response cannot unpack into a large one. The guard (`address_guard`) decides which addresses
may be called, also after redirects.

The connections are tocsin's own (`connection`): they keep no cookies, and do not read the body of a redirect that is
followed. `proxy` opens them if the environment names a proxy.

With `completion: poll` a target that responded with 202 is polled until its work is done.
"""

from __future__ import annotations

import os
import ssl
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, timedelta
from email.utils import parsedate_to_datetime
from functools import lru_cache, partial
from typing import Any
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from tocsin import clock
from tocsin.config.proxies import read_proxies
from tocsin.config.settings import Settings
from tocsin.model.policy import RETRY_AFTER_CAP, Failure
from tocsin.model.polling import Polling
from tocsin.model.secret_reference import texts_with_braces
from tocsin.model.status import Reason
from tocsin.model.target_url import MAX_URL_LENGTH, split_site, url_fault
from tocsin.model.task import HttpTask, Task
from tocsin.model.template import NoPeriodError, NoUpstreamError
from tocsin.security.callback_token import callback_token
from tocsin.security.masking import Mask
from tocsin.store.attempts.leases import CACHED_TASK
from tocsin.store.attempts.records import Claimed
from tocsin.store.runs.output import HeadTail
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    AwaitCallback,
    Failed,
    Outcome,
    Poll,
    Succeeded,
    failed,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.http.address_guard import GuardedNetwork, Resolver, TargetRefusedError, system_resolver
from tocsin_tasks.http.client_tls import BadCertificateError
from tocsin_tasks.http.connection import MalformedResponseError, ResponseError
from tocsin_tasks.http.connection_pool import ConnectionPool
from tocsin_tasks.http.deadlines import Deadlines
from tocsin_tasks.http.host_breaker import HostBreaker, PerHostLimit
from tocsin_tasks.http.oauth import Grant, TokenError, Tokens
from tocsin_tasks.http.proxy import ProxiedNetwork
from tocsin_tasks.http.request import Requests, UnsendableError, post_request
from tocsin_tasks.http.target import REDIRECTS, Hop, Target, next_hop, resolve_location, target_at, target_of

TOKEN_BYTES = 65_536  # limit for a response of a token endpoint
POLL_SECONDS = 30.0  # timeout of one poll
UNPACKED_BYTES = 1 << 20  # limit for a decompressed response


class HttpRunner(Runner):
    """HTTP runner shared by all attempts of a process."""

    def __init__(self, settings: Settings, resolver: Resolver = system_resolver) -> None:
        self._policy, self._output_limit = settings.policy, settings.output_limit
        self._response_limit = settings.response_limit
        self._refused_site = lru_cache(4096)(settings.egress.refused_url)
        self._network = _network_of(settings, resolver)
        self._connections = ConnectionPool(self._network, idle_limit=settings.worker_slots)
        self._per_host = PerHostLimit(settings.http_per_host)
        self._breaker = HostBreaker()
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
        claimed, attempt.has_effects = attempt.claimed, False
        try:
            task = _task_of(claimed)
            assert task is not None
            callback = self._callback(claimed, attempt.secret) if task.completion == "callback" else {}
            secrets = attempt.secrets
            outgoing = Requests(task, claimed, keys=self._keys, callback=callback, secrets=secrets.values)
            if outgoing.pair is not None:
                attempt.secrets = secrets = secrets.and_also(outgoing.pair)
        except BadCertificateError as error:
            return failed(Reason.SECRET, str(error))
        except ValueError as error:
            return _unreadable(error)
        response = _Response(kept=self._new_buffer(claimed, secrets.mask), url=outgoing.first.url)
        seconds_left = attempt.deadline - clock.monotonic()
        next_poll = None if claimed.poll_url is None else _repeat_poll(task, claimed.poll_url, seconds_left)
        if next_poll is not None and (failure := _end_of_polling(task, seconds_left)):
            return failure
        seconds_after_poll = 0.0 if next_poll is None else max(0.0, seconds_left - POLL_SECONDS)
        try:
            with self._deadlines.until(attempt.deadline - seconds_after_poll):
                if outgoing.grant is None:
                    await self._call(attempt, task, outgoing, response)
                else:
                    await self._call_with_token(attempt, task, outgoing, outgoing.grant, response)
        except TokenError as error:
            return failed(Reason.TOKEN, str(error))
        except TimeoutError:
            if response.host_down and not next_poll:
                return failed(Reason.CONNECTION, f"{response.peer}: the host does not respond")
            if next_poll and clock.monotonic() < attempt.deadline:
                return next_poll
            return _timed_out(claimed, response)
        except TargetRefusedError as error:
            return failed(Reason.TARGET_REFUSED, str(error))
        except UnsendableError as error:
            return failed(Reason.BAD_TASK, f"the request cannot be sent: {error}")
        except (ResponseError, OSError) as error:
            reason = Reason.BAD_ANSWER if isinstance(error, MalformedResponseError) else Reason.CONNECTION
            return next_poll or failed(
                reason, f"{response.peer}: {_message(error)}", http_status=response.status
            )
        except ValueError as error:
            return _unreadable(error)
        seconds_left = attempt.deadline - clock.monotonic()
        if next_poll is not None:
            return _classify_poll(task, response, next_poll, seconds_left)
        if task.completion == "poll" and response.status == 202:
            return _start_polling(task, outgoing, response, secrets.values, seconds_left)
        return _classify_response(task, response)

    def _new_buffer(self, claimed: Claimed, mask: Mask | None) -> HeadTail:
        """Return a buffer for the response, limited to what the team may keep."""
        return HeadTail(self._policy.output_limit(claimed.namespace, self._output_limit), mask)

    def _callback(self, claimed: Claimed, secret: bytes) -> dict[str, str]:
        """Return the headers that the target needs for its callback."""
        return {
            "Tocsin-Callback-Url": f"{self._api}/v1/runs/{claimed.lease.key}/complete",
            "Tocsin-Callback-Token": callback_token(secret),
        }

    async def _call_with_token(
        self, attempt: Attempt, task: HttpTask, outgoing: Requests, grant: Grant, response: _Response
    ) -> None:
        """Call with an access token; if the target refuses it, call once more with a new one."""
        secrets = attempt.secrets
        token = await self._tokens.get(grant)
        for last in (False, True):
            attempt.secrets = secrets.and_also(token)
            outgoing.authorize(token)
            response.reset(self._new_buffer(attempt.claimed, attempt.secrets.mask))
            await self._call(attempt, task, outgoing, response)
            if response.status != 401 or last:
                return
            token = await self._tokens.get(grant, refused=token)

    async def _post(self, url: str, headers: dict[str, str], body: bytes) -> tuple[int, bytes]:
        """Send a request to a token endpoint, whose address must be allowed. Redirects are not followed."""
        target, response = self._checked_target(url), _Response(kept=HeadTail(TOKEN_BYTES), url=url)
        request = post_request(target, headers, body)
        try:
            await self._connections.call(target.origin, request, response, head_only=False, limit=TOKEN_BYTES)
        except (ResponseError, OSError) as error:
            raise TokenError(f"the token endpoint {target.host}: {_message(error)}") from None
        output = response.kept.output(None)
        return response.status or 0, output.content if output else b""

    async def _call(self, attempt: Attempt, task: HttpTask, outgoing: Requests, response: _Response) -> None:
        """Make the request and follow its redirects until there is a response to keep."""
        hop: Hop | None = outgoing.first
        redirects_left = task.max_redirects
        while hop is not None:
            response.url = hop.url
            target = self._checked_target(hop.url)
            if task.follow_redirects:
                response.follow = partial(_following, hop, redirects_left, task, has_body=bool(outgoing.body))
            origin, request = target.origin, outgoing.request(hop, target)
            if hop.trusted and outgoing.tls is not None:
                origin = origin._replace(tls=outgoing.tls)
            async with self._per_host.turn(origin):
                attempt.has_effects = attempt.claimed.poll_url is None  # a poll only reads
                await self._connections.call(
                    origin,
                    request,
                    response,
                    head_only=hop.method == "HEAD",
                    limit=self._response_limit,
                    opening=partial(
                        self._breaker.opening, waiting=partial(_wait_for_host, attempt, response)
                    ),
                )
            hop, redirects_left = response.next, redirects_left - 1


def _network_of(settings: Settings, resolver: Resolver) -> GuardedNetwork:
    proxies = read_proxies({} if settings.proxy_mode == "off" else os.environ)
    if not proxies.by_scheme:
        return GuardedNetwork(settings.egress, resolver)
    return ProxiedNetwork(settings.egress, resolver, proxies, by_name=settings.proxy_mode == "name")


@contextmanager
def _wait_for_host(attempt: Attempt, response: _Response) -> Iterator[None]:
    """Release the slot while the call waits for a host that does not respond."""
    response.host_down = True
    with attempt.without_slot():
        yield
    response.host_down = False


def _following(
    hop: Hop, redirects_left: int, task: HttpTask, status: int, location: str, *, has_body: bool
) -> Hop | str:
    """Return the next hop, or the reason why a redirect is not followed."""
    if redirects_left == 0:
        return f"the limit of {task.max_redirects} redirects is reached"
    return next_hop(hop, status, location, has_body=has_body)


@dataclass(slots=True, kw_only=True)
class _Response:
    """Received part of the response; implements `connection.Response`."""

    kept: HeadTail
    url: str  # of the request in progress
    follow: Callable[[int, str], Hop | str] | None = None  # returns the next request of a redirect
    next: Hop | None = None  # next request, if a redirect is followed
    status: int | None = None
    note: str | None = None  # reason why a redirect was not followed
    retry_after: str | None = None
    location: str | None = None
    content_type: str | None = None
    content_encoding: str | None = None
    host_down: bool = False  # no request was made: the host's circuit breaker is open

    def reset(self, kept: HeadTail) -> None:
        """Discard the response: the request is repeated."""
        self.kept, self.status, self.note = kept, None, None

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        """Keep status and headers, unless a redirect is followed."""
        self.location, self.next = _text(headers.get(b"location")), None
        location = self.location
        if self.follow is not None and location is not None and status in REDIRECTS:
            decision = self.follow(status, location)
            if isinstance(decision, Hop):
                self.next = decision
                return False
            self.note = decision
        self.status = status
        self.retry_after = _text(headers.get(b"retry-after"))
        self.content_type = _text(headers.get(b"content-type"))
        self.content_encoding = _text(headers.get(b"content-encoding"))
        return True

    def body(self, chunk: bytes) -> None:
        """Keep the beginning and the end of the body."""
        self.kept.add(chunk)

    @property
    def peer(self) -> str:
        """Host and port only: path and query may contain secrets."""
        return target_of(self.url).host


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
    url, body = fields["url"], fields.get("json")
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


def _text(value: bytes | None) -> str | None:
    """Return a header's value; a value that is not UTF-8 is read as Latin-1."""
    if value is None:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _classify_response(task: HttpTask, response: _Response) -> Outcome:
    if task.completion == "callback" and response.status == 202:
        return AwaitCallback(http_status=response.status)
    status, output = str(response.status), response.kept.output(response.content_type)
    if status in task.expect_status or f"{status[0]}xx" in task.expect_status:
        return Succeeded(http_status=response.status, output=output)
    failure = Failure(
        reason=Reason.HTTP_STATUS,
        http_status=response.status,
        retry_after=parse_retry_after(response.retry_after),
    )
    message = f"the target responded with {status}, expected {', '.join(task.expect_status)}"
    if response.note:
        message = f"{message}; the redirect was not followed: {response.note}"
    return Failed(failure=failure, error=message, output=output)


def _start_polling(
    task: HttpTask,
    outgoing: Requests,
    response: _Response,
    secrets: Mapping[str, str],
    seconds_left: float,
) -> Outcome:
    """Return the first poll after the target has accepted the work."""
    poll = first_poll(task.poll or Polling(), outgoing.poll_url, response.url, response.location, secrets)
    if isinstance(poll, str):
        return failed(Reason.BAD_TASK, poll, http_status=response.status)
    return _poll_later(poll, response, seconds_left)


def _poll_later(poll: Poll, response: _Response, seconds_left: float) -> Outcome:
    """Poll after the interval, or after the longer delay that the target asks for."""
    retry_after = min(parse_retry_after(response.retry_after) or poll.delay, RETRY_AFTER_CAP)
    delay = _at_most(max(poll.delay, retry_after), seconds_left)
    return replace(poll, delay=delay, http_status=response.status)


def _end_of_polling(task: HttpTask, seconds_left: float) -> Outcome | None:
    """Return the failure of an attempt whose target cannot be polled again."""
    if task.completion != "poll":
        # The rule for success is gone, and the default rule could take unfinished work for a success.
        message = "the job lost `completion: poll` while this run was polling, so the outcome is unknown"
        return failed(Reason.BAD_TASK, f"{message}; check the target before you retry the run")
    if seconds_left <= 0:
        return failed(Reason.TIMEOUT, "the target did not finish the work within the timeout")
    return None


def _repeat_poll(task: HttpTask, url: str, seconds_left: float) -> Poll:
    """Return the same poll again, after the interval."""
    interval = timedelta(seconds=(task.poll or Polling()).interval_sec)
    return Poll(url=url, delay=_at_most(interval, seconds_left))


def _at_most(delay: timedelta, seconds_left: float) -> timedelta:
    """Shorten a delay to the remaining `seconds_left`, so that the timeout is noticed in time."""
    return min(delay, timedelta(seconds=max(0.0, seconds_left)))


def _classify_poll(task: HttpTask, response: _Response, next_poll: Poll, seconds_left: float) -> Outcome:
    """Return the outcome that the target's response to a poll reports."""
    output = response.kept.output(response.content_type)
    body = unpacked(output.content if output else b"", response.content_encoding)
    has_succeeded = (task.poll or Polling()).verdict(response.status or 0, body)
    if has_succeeded is None:
        return _poll_later(next_poll, response, seconds_left)
    if has_succeeded:
        return Succeeded(http_status=response.status, output=output)
    failure = Failure(reason=Reason.REPORTED, http_status=response.status)
    message = f"the target reported a failure when polled (status {response.status})"
    return Failed(failure=failure, error=message, output=output)


def _timed_out(claimed: Claimed, response: _Response) -> Outcome:
    received = (
        "no response"
        if response.status is None
        else f"status {response.status} and {response.kept.size} bytes"
    )
    message = f"the attempt exceeded its timeout of {claimed.timeout:g} s after receiving {received}"
    return Failed(
        failure=Failure(reason=Reason.TIMEOUT, http_status=response.status),
        error=message,
        output=response.kept.output(response.content_type),
    )


def _unreadable(error: Exception) -> Outcome:
    if isinstance(error, NoUpstreamError | NoPeriodError):
        return failed(Reason.BAD_TASK, str(error))
    kind = type(error).__name__
    return failed(Reason.BAD_TASK, f"this worker cannot read the job's HTTP task ({kind})")


def parse_retry_after(text: str | None) -> timedelta | None:
    """Return the delay of a Retry-After header (RFC 9110, 10.2.3): seconds or an HTTP date."""
    if text is None:
        return None
    text = text.strip()
    if text.isascii() and text.isdigit():
        return timedelta(seconds=min(int(text[:18]), 86_400))
    try:
        at = parsedate_to_datetime(text)
    except ValueError:
        return None
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return max(timedelta(0), at - clock.now())


def _message(error: Exception) -> str:
    """Return the error message without the address that a name resolved to."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS failed: {error.reason or error}"
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno).lower()
    return str(getattr(error, "strerror", None) or error)


def first_poll(
    polling: Polling, url: str | None, base: str, location: str | None, secrets: Mapping[str, str]
) -> Poll | str:
    """Return the first poll after a 202 from `base`, or the error; `url` is the task's poll URL, with references."""
    delay = timedelta(seconds=polling.interval_sec)
    if url is not None:
        return Poll(url=url, delay=delay)
    if location is None:
        return "the target responded with 202 and no Location header, and the task has no poll.url"
    try:
        location_url = resolve_location(base, location)
    except ValueError:
        return "the Location header of the target's 202 is not a valid URL"
    if len(location_url) > MAX_URL_LENGTH or url_fault(location_url) is not None:
        return "the URL in the Location header of the target's 202 is not allowed"
    for name, value in secrets.items():
        for encoded in (quote(value), quote(value, safe=""), value):
            location_url = location_url.replace(encoded, f"${{secret:{name}}}")
    return Poll(url=location_url, delay=delay)


def unpacked(body: bytes, coding: str | None) -> bytes:
    """Return the body without its Content-Encoding, which some targets use although the request excludes it."""
    if (coding or "").strip().lower() not in {"gzip", "x-gzip", "deflate"}:
        return body
    try:
        return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(body, UNPACKED_BYTES)
    except zlib.error:
        return body
