"""Requests of one attempt, built from the job's HTTP task: the first one, and those of redirects."""

from __future__ import annotations

import base64
import json
import re
import ssl
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from urllib.parse import quote

from tocsin import __version__, clock
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.tasks.http_credentials import ClientTls, HttpAuth
from tocsin.model.tasks.http_task import HttpTask
from tocsin.model.template import fill, fill_body, fill_url, map_texts
from tocsin.security.signature import HEADER, sign
from tocsin.store.attempts.records import Claimed
from tocsin.telemetry import traces
from tocsin_tasks.http.client_tls import client_context, extended_context
from tocsin_tasks.http.oauth import Grant
from tocsin_tasks.http.target import Hop, Target, target_of

_DEFAULTS = {"User-Agent": f"tocsin/{__version__}", "Accept": "*/*", "Accept-Encoding": "identity"}
_UNSENDABLE = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")  # in a header line
_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
# Content-Length is also sent without a body (RFC 9110, 8.6).
_WITH_LENGTH = frozenset({"POST", "PUT", "PATCH"})


class UnsendableError(ValueError):
    """Error: the request is not valid HTTP."""


class Requests:
    """Requests of one attempt. Raises ValueError for a request that cannot be sent, BadCertificateError.

    `first` is the first request, `poll_url` the task's poll URL, with references to secrets. `pair` is the value that
    Basic authentication sends, `grant` the parameters of the access token request, `tls` the task's own TLS context;
    each is None if the task has none.
    """

    poll_url: str | None = None
    pair: str | None = None
    grant: Grant | None = None
    tls: ssl.SSLContext | None = None
    body = b""
    _authorization: str | None = None
    _job: Mapping[str, str] = MappingProxyType({})  # the task's headers

    def __init__(
        self,
        task: HttpTask,
        claimed: Claimed,
        *,
        keys: Sequence[bytes],
        callback: Mapping[str, str],
        secrets: Mapping[str, str],
    ) -> None:
        self._keys = keys
        self._callback = callback
        lease = claimed.lease
        values = claimed.template_values()
        # A repeated success has a key of its own, because the target would ignore the old one.
        key = claimed.first_run_id or values["runId"]
        self._key = f"{key}-{claimed.repeats}" if claimed.repeats else key
        self._run_lines = _run_lines(self._key, values)
        self._trace = traces.headers(lease.key, lease.attempt, lease.token)
        url = fill_secrets(fill_url(task.url, values), secrets, encode=quote)
        self.first = Hop(method=task.method, url=url)
        if claimed.poll_url is not None:
            poll_url = fill_secrets(claimed.poll_url, secrets, encode=quote)
            same_origin = target_of(poll_url).origin == target_of(url).origin
            self.first = Hop(method="GET", url=poll_url, with_body=False, trusted=same_origin)
        if task.poll is not None and task.poll.url is not None:
            self.poll_url = fill_url(task.poll.url, values)
        if task.headers or task.auth or task.tls or task.body or task.json_body is not None:
            self._fill(task, claimed, lambda text: fill_secrets(fill(text, values), secrets))

    def _fill(self, task: HttpTask, claimed: Claimed, fill_text: Callable[[str], str]) -> None:
        """Set credentials, headers and body; `fill_text` replaces variables and references to secrets."""
        self.grant = _grant_of(task, fill_text)
        self.pair = _pair_of(task.auth, fill_text)
        self._authorization = f"Basic {self.pair}" if self.pair else _bearer_of(task.auth, fill_text)
        self.tls = None if task.tls is None else _context_of(task.tls, fill_text)
        self._job = headers = {name: fill_text(text) for name, text in task.headers.items()}
        upstreams = {str(upstream["job"]): upstream for upstream in claimed.upstreams or ()}

        def fill_content(text: str) -> str:
            return fill_body(text, upstreams, fill_text)

        self.body = fill_content(task.body).encode() if task.body else b""
        if task.json_body is not None:
            document = map_texts(task.json_body, fill_content)
            self.body = _JSON.encode(document).encode()
            if "content-type" not in {name.lower() for name in headers}:
                headers["Content-Type"] = "application/json"

    def authorize(self, token: str) -> None:
        """Use this access token for all further requests."""
        self._authorization = f"Bearer {token}"

    def request(self, hop: Hop, target: Target) -> bytes:
        """Build and sign the request of this hop. An untrusted hop gets no headers and no credentials of the task."""
        body = self.body if hop.with_body else b""
        head = self._head(hop, target)
        if hop.trusted and self._keys:
            second = int(clock.now().timestamp())
            signature = sign(
                self._keys, second=second, method=hop.method, target=target.path, key=self._key, body=body
            )
            head += f"{HEADER}: {signature}\r\n".encode()
        return head + b"\r\n" + body

    def _head(self, hop: Hop, target: Target) -> bytes:
        """Return the request line and the headers before the signature."""
        if self._trace or (hop.trusted and (self._job or self._callback or self._authorization)):
            head = _lines(self._headers(hop, target))
        else:
            head = _lines_of_host(target.host)
        head += self._run_lines
        if (length := len(self.body) if hop.with_body else 0) or hop.method in _WITH_LENGTH:
            head += b"Content-Length: %d\r\n" % length
        return _request_line(hop.method, target) + head

    def _headers(self, hop: Hop, target: Target) -> dict[str, str]:
        """Return the headers before those of the run."""
        headers = {"Host": target.host, **_DEFAULTS, **self._trace}
        if hop.trusted:
            names = {name.lower() for name in self._job}
            headers = {name: text for name, text in headers.items() if name.lower() not in names}
            headers |= {**self._job, **self._callback}
            if self._authorization is not None:
                headers["Authorization"] = self._authorization
        return headers


@lru_cache(4096)
def _lines_of_host(host: str) -> bytes:
    """Return the header lines that all requests to a host begin with."""
    return _lines({"Host": host, **_DEFAULTS})


def _pair_of(auth: HttpAuth | None, fill_text: Callable[[str], str]) -> str | None:
    """Return user and password as the value of a Basic header."""
    if auth is None or auth.basic is None:
        return None
    pair = f"{fill_text(auth.basic.username)}:{fill_text(auth.basic.password)}"
    return base64.b64encode(pair.encode()).decode()


def _bearer_of(auth: HttpAuth | None, fill_text: Callable[[str], str]) -> str | None:
    """Return the value of the Authorization header; None without a bearer token in the task."""
    return None if auth is None or auth.bearer is None else f"Bearer {fill_text(auth.bearer)}"


def _context_of(tls: ClientTls, fill_text: Callable[[str], str]) -> ssl.SSLContext:
    return client_context(*(text and fill_text(text) for text in (tls.certificate, tls.key, tls.ca)))


def _grant_of(task: HttpTask, fill_text: Callable[[str], str]) -> Grant | None:
    """Return the parameters of the access token request; None if the task uses no OAuth."""
    if task.auth is None or task.auth.oauth2 is None:
        return None
    client = task.auth.oauth2
    tls = None
    if task.tls is not None and target_of(client.token_url).origin == target_of(task.url).origin:
        tls = _context_of(task.tls, fill_text)
    elif task.tls is not None and task.tls.ca:
        tls = extended_context(fill_text(task.tls.ca))  # a private target can have a public identity provider
    return Grant(
        url=client.token_url,
        client_id=fill_text(client.client_id),
        client_secret=fill_text(client.client_secret),
        scope=client.scope,
        audience=client.audience,
        in_body=client.client_auth == "body",
        tls=tls,
    )


def post_request(target: Target, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return a POST request that belongs to no run. Raises UnsendableError."""
    all_headers = {"Host": target.host, **_DEFAULTS, **headers, "Content-Length": str(len(body))}
    return _request_line("POST", target) + _lines(all_headers) + b"\r\n" + body


def _request_line(method: str, target: Target) -> bytes:
    line = f"{method} {target.path} HTTP/1.1".encode("latin-1")
    if _UNSENDABLE.search(line):
        raise UnsendableError("the URL contains a character that HTTP does not allow")
    return line + b"\r\n"


def _lines(headers: Mapping[str, str]) -> bytes:
    """Return header lines. No value can end its line early and start another one."""
    lines = [f"{name}: {text}" for name, text in headers.items()]
    try:
        head = "\n".join(lines).encode("latin-1")
    except UnicodeEncodeError as error:
        name = lines["\n".join(lines).count("\n", 0, error.start)].partition(":")[0]
        raise UnsendableError(
            f"the header {name} contains a character that HTTP does not allow; encode it"
        ) from None
    if head.count(b"\n") != len(headers) - 1 or _UNSENDABLE.search(head.replace(b"\n", b"")):
        raise UnsendableError("a header contains a character that HTTP does not allow")
    return head.replace(b"\n", b"\r\n") + b"\r\n"


def _run_lines(key: str, values: Mapping[str, str]) -> bytes:
    """Return the header lines that identify the run. Only the job's name is not generated by this process."""
    name = values["jobName"]
    if not (name.isascii() and name.isprintable()):
        raise UnsendableError("the job's name contains a character that HTTP does not allow")
    return (
        f"Idempotency-Key: {key}\r\nTocsin-Run-Id: {values['runId']}\r\nTocsin-Attempt: {values['attempt']}\r\n"
        f"Tocsin-Nominal-Time: {values['nominalTime']}\r\nTocsin-Job: {name}\r\n"
    ).encode()
